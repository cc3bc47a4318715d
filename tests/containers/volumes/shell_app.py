"""An image whose app runs each request's body as a shell script."""

SHELL = "#!/bin/sh\nprintf 'Content-Type: text/plain\\n\\n'\ncd /app && sh -ec \"$(cat)\" 2>&1\n"
DOCKERFILE = """FROM busybox
COPY shell /www/cgi-bin/
RUN mkdir -p /app/shipped /var/lib/app && (cd /app/shipped; touch {files}) && chown -R {user} /app /var/lib/app \\
    && mkdir -m 1777 -p /var/lib/db /home
VOLUME /var/lib/db
WORKDIR /app
ENV HOME=/home/{user}
USER {user}
CMD test -e /var/lib/db/version || echo {user} > /var/lib/db/version; exec httpd -f -p 8080 -h /www
"""
ADD = "mkdir -p ~; for f in rows ~/rows /var/lib/app/rows /var/lib/db/rows; do echo >> $f; wc -l < $f; done"
