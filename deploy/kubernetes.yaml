# Five nodes, each with a volume. docs/guides/operations.md has the steps. Put your image in place of `idunno`.
apiVersion: v1
kind: Service
metadata:
  name: idunno-nodes
spec:
  clusterIP: None
  # A node is called at its name while it joins, before it is ready.
  publishNotReadyAddresses: true
  selector: {app: idunno}
  ports:
    - {name: nodes-tcp, port: 7400, protocol: TCP}
    - {name: nodes-udp, port: 7400, protocol: UDP}
---
apiVersion: v1
kind: Service
metadata:
  name: idunno
spec:
  selector: {app: idunno}
  ports:
    - {name: cluster, port: 7400}
    - {name: https, port: 8000}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: idunno
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: idunno}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: idunno
spec:
  serviceName: idunno-nodes
  replicas: 5
  # After a power cut no node can work until a majority has started.
  podManagementPolicy: Parallel
  # A new release reaches the next node when the last one has had time to catch up.
  minReadySeconds: 20
  selector:
    matchLabels: {app: idunno}
  template:
    metadata:
      labels: {app: idunno}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 15
      securityContext:
        runAsNonRoot: true
        runAsUser: 7400
        fsGroup: 7400
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: idunno}
      containers:
        - name: node
          image: idunno
          imagePullPolicy: IfNotPresent
          env:
            - name: IDUNNO_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - {name: IDUNNO_ADVERTISE, value: "$(IDUNNO_NAME).idunno-nodes:7400"}
            - {name: IDUNNO_JOIN, value: "idunno:7400"}
            - {name: IDUNNO_FIRST, value: idunno-0}
          ports:
            - {name: nodes-tcp, containerPort: 7400, protocol: TCP}
            - {name: nodes-udp, containerPort: 7400, protocol: UDP}
            - {name: https, containerPort: 8000}
          readinessProbe:
            tcpSocket: {port: https}
          resources:
            requests: {cpu: "1", memory: 2Gi}
            limits: {memory: 4Gi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: token, mountPath: /run/secrets/idunno, readOnly: true}
      volumes:
        - name: token
          secret: {secretName: idunno-join, optional: true}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 50Gi}
