# The messages of the Open Inference Protocol over gRPC, as far as
# idunno reads or writes their fields.
#
# Why no generated code: it fits one release of protobuf, and takes names in a pool of the whole
# process that the clients of Triton and KServe take, too.
from __future__ import annotations

from typing import Any, Final

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

SERVICE: Final = "/inference.GRPCInferenceService/"
CALLS: Final = {
    "ServerLive": ("Empty", "Live"),
    "ServerReady": ("Empty", "Ready"),
    "ServerMetadata": ("Empty", "Server"),
    "ModelReady": ("Model", "Ready"),
    "ModelMetadata": ("Model", "Metadata"),
    "ModelInfer": ("Infer", "Inferred"),
    "RepositoryIndex": ("Index", "Listing"),
    "RepositoryModelLoad": ("Load", "Loaded"),
    "RepositoryModelUnload": ("Load", "Loaded"),
}
"""The messages of each call's request and response."""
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
}
"""Number, name and type of each field. A star makes a list. One field with a "?" is set."""


def _classes() -> dict[str, Any]:
    field: Any = descriptor_pb2.FieldDescriptorProto
    file = descriptor_pb2.FileDescriptorProto(name="inference.proto", syntax="proto3")
    for name, fields in FIELDS.items():
        message = file.message_type.add(name=name)
        for number, called, kind in (one.split() for one in fields.split(",") if one):
            label, item = field.LABEL_REPEATED if kind.endswith("*") else field.LABEL_OPTIONAL, kind.rstrip("*?")
            added = message.field.add(name=called, number=int(number), label=label)
            if kind.endswith("?"):  # so that 0 and false differ from no value
                added.oneof_index = 0
                if not message.oneof_decl:
                    message.oneof_decl.add(name="choice")
            if item in FIELDS:
                added.type, added.type_name = field.TYPE_MESSAGE, f".{item}"
            else:
                added.type = getattr(field, f"TYPE_{item.upper()}")
    pool: Any = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return {name: message_factory.GetMessageClass(pool.FindMessageTypeByName(name)) for name in FIELDS}


MESSAGES: Final = _classes()
