# The services of a gRPC address, with the fields of their messages that idunno reads or writes.
#
# Why no generated code: it fits one release of protobuf, and takes names in a pool of the whole
# process that the clients of Triton and KServe take, too.
from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from google.protobuf.message import DecodeError as ProtobufError

from idunno.plugins.protocols.interface.errors import DecodeError, Unsupported
from idunno.plugins.protocols.interface.serving import HttpRoute, Request, Role

type Serve = Callable[[Request, Any], None]
"""Takes the request and its message."""

INFERENCE: Final = "inference.GRPCInferenceService"
HEALTH: Final = "grpc.health.v1.Health"
REFLECTIONS: Final = ("grpc.reflection.v1.ServerReflection", "grpc.reflection.v1alpha.ServerReflection")
"""They are equal. Python's client knows only the second."""
SERVICES: Final = {
    INFERENCE: {
        "ServerLive": ("Empty", "Live"),
        "ServerReady": ("Empty", "Ready"),
        "ServerMetadata": ("Empty", "Server"),
        "ModelReady": ("Model", "Ready"),
        "ModelMetadata": ("Model", "Metadata"),
        "ModelInfer": ("Infer", "Inferred"),
        "RepositoryIndex": ("Index", "Listing"),
        "RepositoryModelLoad": ("Load", "Loaded"),
        "RepositoryModelUnload": ("Load", "Loaded"),
    },
    HEALTH: {
        "Check": ("HealthCheckRequest", "HealthCheckResponse"),
        "Watch": ("HealthCheckRequest", "HealthCheckResponse*"),
    },
    **{name: {"ServerReflectionInfo": ("Reflect*", "Reflected*")} for name in REFLECTIONS},
}
"""The messages of each call's request and response. A star makes a stream."""
CALLS: Final = {
    f"/{service}/{call}".encode(): types for service, calls in SERVICES.items() for call, types in calls.items()
}
"""The same by path."""
FIELDS: Final = {
    "Empty": "",
    "Live": "1 live bool",
    "Ready": "1 ready bool",
    "Model": "1 name string, 2 version string",
    "Server": "1 name string, 2 version string, 3 extensions string*",
    "TensorSpec": "1 name string, 2 datatype string, 3 shape int64*",
    "Metadata": "1 name string, 2 versions string*, 3 platform string, 4 inputs TensorSpec*, 5 outputs TensorSpec*",
    "Value": "1 bool_param bool?, 2 int64_param int64?, 3 string_param string?, 4 double_param double?, "
    "5 uint64_param uint64?",
    "Parameter": "1 key string, 2 value Value",  # on the wire a map is a list of these
    "Contents": "1 bool_contents bool*, 2 int_contents int32*, 3 int64_contents int64*, 4 uint_contents uint32*, "
    "5 uint64_contents uint64*, 6 fp32_contents float*, 7 fp64_contents double*, 8 bytes_contents bytes*",
    "Tensor": "1 name string, 2 datatype string, 3 shape int64*, 4 parameters Parameter*, 5 contents Contents",
    "Wanted": "1 name string, 2 parameters Parameter*",
    "Infer": "1 model_name string, 2 model_version string, 3 id string, 4 parameters Parameter*, 5 inputs Tensor*, "
    "6 outputs Wanted*, 7 raw_input_contents bytes*",
    "Inferred": "1 model_name string, 2 model_version string, 3 id string, 4 parameters Parameter*, "
    "5 outputs TensorSpec*, 6 raw_output_contents bytes*",
    "Index": "2 ready bool",
    "Listed": "1 name string, 2 version string, 3 state string, 4 reason string",
    "Listing": "1 models Listed*",
    # Triton has the name of a repository first, KServe that of the model.
    "Load": "1 first string, 2 model_name string, 3 parameters Parameter*",
    "Loaded": "2 is_done bool",
    "HealthCheckRequest": "1 service string",
    "HealthCheckResponse": "1 status ServingStatus",
    "Reflect": "1 host string, 3 file_by_filename string?, 4 file_containing_symbol string?, 7 list_services string?",
    "Reflected": "1 valid_host string, 2 original_request Reflect, 4 file_descriptor_response Files?, "
    "6 list_services_response Services?, 7 error_response Failure?",
    "Files": "1 file_descriptor_proto bytes*",
    "Services": "1 service Service*",
    "Service": "1 name string",
    "Failure": "1 error_code int32, 2 error_message string",
}
"""Number, name and type of each field. A star makes a list. One field with a "?" is set."""
ENUMS: Final = {"ServingStatus": ("UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN")}


def _file(service: str) -> Any:
    """The descriptor of the service, with the messages that it uses."""
    package, _, name = service.rpartition(".")
    file = descriptor_pb2.FileDescriptorProto(name=f"{package}.proto", package=package, syntax="proto3")
    methods = file.service.add(name=name).method
    for call, (takes, gives) in SERVICES[service].items():
        method = methods.add(name=call, client_streaming="*" in takes, server_streaming="*" in gives)
        method.input_type, method.output_type = (_declare(file, one.rstrip("*")) for one in (takes, gives))
    return file


def _declare(file: Any, name: str) -> str:
    """Add the message or enum to the file, unless it is there. Returns its full name."""
    field: Any = descriptor_pb2.FieldDescriptorProto
    full_name = f".{file.package}.{name}"
    if any(one.name == name for one in (*file.message_type, *file.enum_type)):
        return full_name
    if name in ENUMS:
        file.enum_type.add(name=name, value=[{"name": one, "number": at} for at, one in enumerate(ENUMS[name])])
        return full_name
    message = file.message_type.add(name=name)
    for number, called, kind in (one.split() for one in FIELDS[name].split(",") if one):
        label, item = field.LABEL_REPEATED if kind.endswith("*") else field.LABEL_OPTIONAL, kind.rstrip("*?")
        added = message.field.add(name=called, number=int(number), label=label)
        if kind.endswith("?"):  # so that 0 and false differ from no value
            added.oneof_index = 0
            if not message.oneof_decl:
                message.oneof_decl.add(name="choice")
        if item.islower():
            added.type = getattr(field, f"TYPE_{item.upper()}")
        else:
            added.type, added.type_name = field.TYPE_ENUM if item in ENUMS else field.TYPE_MESSAGE, _declare(file, item)
    return full_name


POOL: Final[Any] = descriptor_pool.DescriptorPool()
MESSAGES: Final[dict[str, Any]] = {
    name: message_factory.GetMessageClass(message)
    for service in SERVICES
    for name, message in POOL.AddSerializedFile(_file(service).SerializeToString()).message_types_by_name.items()
}


def streaming(path: bytes) -> tuple[bool, bool]:
    """Whether the call's requests stream, and whether its responses do. Raises Unsupported."""
    if path not in CALLS:
        call = path.decode(errors="replace").removeprefix(f"/{INFERENCE}/")
        raise Unsupported(f"unknown call {call[:80]!r}; supported: {', '.join(SERVICES[INFERENCE])}")
    takes, gives = CALLS[path]
    return takes.endswith("*"), gives.endswith("*")


def route(
    service: str,
    call: str,
    serve: Serve,
    role: Role = Role.READER,
    early: bool = False,
    allow: frozenset[str] = frozenset(),
) -> HttpRoute:
    """Each call is a route, as it is a POST in HTTP/2, so keys and roles work as for every
    protocol. The request's body is a protobuf message."""
    takes = MESSAGES[SERVICES[service][call][0].rstrip("*")]

    def action(request: Request) -> None:
        try:
            message = takes.FromString(request.body)
        except ProtobufError as error:
            what = "the Open Inference Protocol" if service == INFERENCE else service
            raise DecodeError(f"this is not a message of {what}: {error}") from error
        serve(request, message)

    return HttpRoute("POST", f"/{service}/{call}", action, role, early, allow)
