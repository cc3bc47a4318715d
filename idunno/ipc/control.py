# The messages between the agent and a model's child process, over the child's stdin and stdout.
#
# Rule 1: a frame is a length (4 bytes, little-endian) and that many bytes of MessagePack, at most
#         FRAME_BYTES_MAX from the child.
# Rule 2: one request at a time, each with exactly one response. The child sends Ready first.
#         Only Upcoming, Stop and End may precede the last response, and have none of their own.
# Rule 3: bulk data never passes here: inputs and outputs are files, named by path. Only a small
#         output may be part of the response, and rows that must stay off the disk.
# Rule 4: the agent does not trust the child. It kills a child whose response cannot be decoded.
from __future__ import annotations

import math
import signal
import struct
from typing import Annotated, Any, Final, TypeAlias

import msgspec

from idunno.base.errors import DecodeError
from idunno.base.latency import Timing
from idunno.base.structs import message_decoder
from idunno.jobs.datasets.notes import CountedNotes
from idunno.jobs.datasets.pieces import Carry, Layout, Piece, Scoring, Types
from idunno.jobs.datasets.spec import DatasetSpec
from idunno.jobs.pipeline import Pipeline
from idunno.models.hosted.devices import DeviceUse, Gpu
from idunno.models.signature import Signature
from idunno.models.timeouts import NO_TIMEOUTS, TimeoutSettings

FRAME_BYTES_MAX: Final = 4 * 1024 * 1024
"""The largest frames carry a signature with all its labels."""
REQUEST_FRAME_BYTES_MAX: Final = 65 * 1024 * 1024
"""The agent's frames may be larger: an Answer has the body of a whole request."""
LENGTH: Final = struct.Struct("<I")
WORKING_FOLDER: Final = "idunno-model"
"""The name of a model's folder if it is a writable copy."""
NEIGHBOURS: Final = 16
"""On each side of a task. So many rejected rows in a row also fail a large task."""
SOURCES_MAX: Final = 2
"""Inputs that a child keeps open (this job's, and one more), so that no task reads a zip's index
again."""
EDGE_BYTES: Final = 4 * 1024 * 1024
"""Enough for the footer of a Parquet file with 30,000 column chunks."""
RANGES_MAX: Final = 64
"""The head, the rows of a check and the ends of the file take about 20."""
STACK_SIGNAL: Final = signal.SIGTERM
"""It makes a model's process print the stacks of its threads, and end."""
MODEL_NICE: Final = 5
"""The node has priority: its heartbeats and the syncs of its log must not wait for a model."""


class Prepare(msgspec.Struct, frozen=True, tag="prepare"):
    """Import the libraries of a kind before there is a model, or those of tables if it names none.
    The response is Ready."""

    runtime: str
    threads: int


class Load(msgspec.Struct, frozen=True, tag="load"):
    folder: str  # absolute; holds the model's files and nothing else
    runtime: str
    threads: int
    signature: Signature | None = msgspec.field(default=None, name="contract")  # None: the child makes it
    prove: bool = True  # check batch invariance of a new signature on synthetic rows
    gpu: Gpu | None = None  # the one for which the process was sandboxed
    has_effects: bool = False  # as in Setup
    secrets: dict[str, str] = {}  # environment variables; these four are as in ProcessSettings
    name_secrets: dict[str, str] = {}
    variables: dict[str, str] = {}
    ceded: tuple[str, ...] = ()
    health: str = ""  # the path that a web app must pass, now and periodically
    hosts: tuple[str, ...] = ()  # for idunno's own requests to a web app that rejects localhost
    volume: str = ""  # the folder to which the process links `volume_paths`
    volume_paths: tuple[str, ...] = ()
    keeps: bool = False  # as in VolumeMount
    offline: dict[str, str] = {}  # the default variables of a version with fetched files
    model: str = "NAME"  # these four are as in link_advice.Caller
    keyless_ports: tuple[int, ...] = ()
    likely_target: str = ""
    served_at: tuple[str, ...] = ()
    timeouts: TimeoutSettings = NO_TIMEOUTS
    is_checked: bool = False  # the version serves only if it gives its deployer's expected outputs
    is_of_first_release: bool = False  # if it also has no signature (runner/signatures/stored_images.py)
    migrates: bool = True  # as in Setup

    @property
    def may_write(self) -> bool:
        """Whether a synthetic row could leave a trace, in a server or a volume."""
        return self.has_effects or bool(self.volume)

    @property
    def secret_values(self) -> list[str]:
        return [*self.secrets.values(), *self.name_secrets.values()]


class Settle(msgspec.Struct, frozen=True, tag="settle"):
    """Adopt this signature, which another worker or process has settled."""

    signature: Signature = msgspec.field(name="contract")


class Survey(msgspec.Struct, frozen=True, tag="survey"):
    """Name the bytes of an input that Count will read. Only EDGE_BYTES at each end are there."""

    path: str
    kind: str
    rules: str = ""  # as in Count
    options: bytes = b""


class Count(msgspec.Struct, frozen=True, tag="count"):
    path: str
    kind: str
    rules: str = ""  # the rules for reading the input; "": the first release's
    options: bytes = b""  # the job's
    split: Scoring | None = None  # the input is a split of a dataset
    is_part: bool = False  # it is what one task passes to a later stage


class Skipped(msgspec.Struct, frozen=True):
    """The rows that do not go to this model of an application."""

    first: int = 0
    bits: bytes = b""  # one for each row from `first` on, as numpy packs them; empty: none is set


def around(first: int, last: int) -> range:
    """A task's rows and their neighbours, which show whether the model takes any rows at all."""
    return range(max(0, first - NEIGHBOURS), last + NEIGHBOURS)


class Run(msgspec.Struct, frozen=True, tag="run"):
    path: str
    kind: str
    first: int  # rows [first, last) of the input
    last: int
    out_path: str  # where the child writes the output's JSON lines
    rules: str = ""  # as RowCount returned them
    bad: dict[int, str] = {}  # rows that are not run, each with its error
    inline: int = 0  # an output of at most this many bytes comes in the response, and no file is made
    more: list[tuple[int, int]] = []  # short tasks of the same input, to be run along with this one
    only_timed: bool = False  # the outputs are discarded, so the day's sample must not have these rows
    options: bytes = b""
    plan: bytes = b""  # as RowCount returned it
    split: Scoring | None = None  # as in Count; the output is a part
    skipped: Skipped | None = None  # set in a stage, whose output is blocks even for a split
    threads: int = 0  # a limit for this task; 0: as in Load
    has_neighbours: bool = False  # the file also has the rows `around` these
    with_notes: bool = False  # the result has the model's notes on all rows
    turn_s: float = math.inf  # after about this long, the child responds with Paused
    name: str = ""  # a unique one, if an Upcoming may refer to it


class Resume(msgspec.Struct, frozen=True, tag="resume"):
    """Go on with a paused Run. It has the same responses."""

    turn_s: float


class Inspect(msgspec.Struct, frozen=True, tag="inspect"):
    """Find the layout of a dataset's table, of which some bytes are there. It needs no model."""

    path: str
    piece: Piece
    signature: Signature | None
    options: bytes
    tail: int = 0  # the copy has the file's size, but only its magic and these last bytes
    finds_paths: bool = False  # in the piece's column of media, instead of the layout
    wanted: bytes = b""  # an Arrow schema: find the kept columns whose values do not fit it, instead


class OpenLog(msgspec.Struct, frozen=True, tag="open-log"):
    """Write the Snapshot of a Delta table, or a Commit, to `out_path`. It needs no model."""

    readers: list[Signature | None] = []  # of the models that read the table
    options: bytes = b""
    change_bytes: int = 0  # if it is an output
    path: str = ""  # has a Change and the files, one after another
    files: list[tuple[str, int]] = []  # their names and sizes
    out_path: str = ""
    reads_footers: bool = False  # the files are the ends of parts, and the result is their Footers


class UniteKept(msgspec.Struct, frozen=True, tag="unite_kept"):
    """Add the kept columns of some files to those of a dataset. It needs no model."""

    kept: bytes  # an Arrow schema, as are the next
    of_files: list[bytes]
    spec: DatasetSpec
    is_new: bool  # no part has these types yet
    keys: dict[str, str] = {}  # of the folders, each with the name of its type
    misfits: dict[int, list[str]] = {}  # by position in `of_files`: the columns whose values need their types
    final: list[str] = []  # the columns that must stay as they are, for the values of earlier parts


class Rewrite(msgspec.Struct, frozen=True, tag="rewrite"):
    """Write a part with rows of an earlier one to `out_path`. It needs no model."""

    path: str  # has any part with new results for the same rows, and then the earlier one
    new_bytes: int
    carry: Carry
    spec: DatasetSpec
    types: Types
    out_path: str = ""


class Sample(msgspec.Struct, frozen=True, tag="sample"):
    """Find the types of a dataset, and the cost of its rows."""

    copies: list[tuple[str, Piece]]  # each with its path; with an empty span, only a footer is there
    spec: DatasetSpec
    crashes: int = 0  # how many processes this sample has killed
    is_stage: bool = False  # the model's outputs are not those of the parts
    keys: tuple[str, ...] = ()  # of the folders
    has_volume: bool = False  # rows may write, so they run only until one shows the outputs' form


class Direct(msgspec.Struct, frozen=True, tag="direct"):
    """Begin to take rows through the stages of an application. It needs no model. The response is
    Direction."""

    pipeline: Pipeline
    signatures: list[Signature]  # of each step
    first: int
    last: int
    options: bytes  # the job's
    split: Scoring | None = None  # the output is a part
    is_sample: bool = False  # there is no output; its form is added to `split.types`
    out_path: str = ""


class Continue(msgspec.Struct, frozen=True, tag="continue"):
    """The blocks of the call that a Direction has asked for, or the file that has them."""

    path: str
    content: bytes = b""


class FixOutputs(msgspec.Struct, frozen=True, tag="fix-outputs"):
    """Make the sampled form of an application's outputs that of its parts. It needs no model."""

    sampled: Sampled
    spec: DatasetSpec
    keys: tuple[str, ...] = ()  # of the folders


class Answer(msgspec.Struct, frozen=True, tag="answer"):
    """Answer rows of a deploy's example as a request, without sampling them."""

    rows: bytes
    kind: str
    left_s: float


class Replay(msgspec.Struct, frozen=True, tag="replay"):
    """Run rows that another version has answered."""

    record: bytes  # from replay_page.py


class SelfTest(msgspec.Struct, frozen=True, tag="self-test"):
    """Call the model with its example, or with a synthetic row."""


class Upcoming(msgspec.Struct, frozen=True, tag="upcoming"):
    """The rows of the same job and file that will probably run next. The child may begin them."""

    after: str  # the name of the Run, which may also come later or have ended
    first: int
    last: int


class Stop(msgspec.Struct, frozen=True, tag="stop"):
    """The agent no longer wants the result of its last Run: end it between two chunks, and respond
    with Refused. If the response is already sent, this has no effect."""


class End(msgspec.Struct, frozen=True, tag="end"):
    """The agent's last message, which begins the process's orderly stop."""


Request: TypeAlias = (
    Prepare
    | Load
    | Settle
    | Survey
    | Count
    | Run
    | Resume
    | Inspect
    | OpenLog
    | UniteKept
    | Rewrite
    | Sample
    | Direct
    | Continue
    | FixOutputs
    | Answer
    | Replay
    | SelfTest
    | Upcoming
    | Stop
)


class Ready(msgspec.Struct, frozen=True, tag="ready"):
    """The child has started and imported its runtimes."""


class Loaded(msgspec.Struct, frozen=True, tag="loaded"):
    summary: str = msgspec.field(name="signature")  # for users to read: inputs and outputs of the model
    signature: Signature | None = msgspec.field(default=None, name="contract")
    # How long the load would take after Prepare, with a core of its own; 0: unknown.
    took_ms: int = 0
    device: DeviceUse | None = None
    # The owner's variable that sets its threads instead of `Load.threads`.
    threads_variable: Annotated[str, msgspec.Meta(pattern=r"\A[A-Z_]{0,40}\Z")] = ""
    # Its worker sets this: it has written files that would be kept, perhaps for synthetic rows.
    has_written: bool = False


class Surveyed(msgspec.Struct, frozen=True, tag="surveyed"):
    ranges: Annotated[list[tuple[int, int]], msgspec.Meta(max_length=RANGES_MAX)] | None = None  # None: all


class RowCount(msgspec.Struct, frozen=True, tag="counted"):
    queries: int
    rules: str = ""  # the complete rules, by which all tasks of the job are read
    note: str = ""  # tells the user how the input was read
    plan: bytes = b""  # models/plans.py
    whole_rows: int = 0  # as in PlanDone
    signature: Signature | None = None  # set if the job's rows settled whether the model's rows may be batched
    file_rows: list[int | str] = []  # as in TaskResult


class TaskResult(msgspec.Struct, frozen=True, tag="ran"):
    done: int  # rows with an output
    errors: int  # rows with an error of their own
    size: int  # bytes written
    timing: Timing
    # Set if the task settled whether rows may be batched.
    signature: Signature | None = msgspec.field(default=None, name="contract")
    short: list[int] = []  # rows that failed for lack of memory
    content: bytes = b""  # the output, if it is inline
    # The results of the tasks in `more`, up to the first that fails or has too much output.
    more: list[TaskResult] = []
    notes: CountedNotes = []
    file_rows: list[int | str] = []  # of a group of tables: each one's rows, or why it was left out


class Wanted(msgspec.Struct, frozen=True):
    """Types to which the values of a file are compared."""

    names: tuple[str, ...]
    schema: bytes


class Inspected(msgspec.Struct, frozen=True, tag="inspected"):
    layout: Layout | None = None  # None: other bytes are needed, which are `ranges` if it is Parquet
    ranges: list[tuple[int, int]] = []  # with a layout: the bytes of Parquet that the piece's rows need
    paths: dict[str, int] = {}  # each with the first of the piece's rows that holds it
    kept: bytes = b""  # the response to UniteKept, with its note
    note: str = ""
    converts: bool = False  # earlier parts need other types
    doubts: dict[int, Wanted] = {}  # by position in `of_files`: wider columns, whose values may still fit
    risks: Wanted | None = None  # the new types that may not hold the values of earlier parts
    misfits: list[str] | None = None  # the response to `wanted`; None: the footer does not tell


class LogOpened(msgspec.Struct, frozen=True, tag="log-opened"):
    size: int = 0  # bytes written
    needed: list[str] = []  # the request must be repeated with these files too


class Sampled(msgspec.Struct, frozen=True, tag="sampled"):
    types: Types
    row_ns: Annotated[int, msgspec.Meta(ge=1, le=1 << 50)]
    output_bytes: Annotated[int, msgspec.Meta(ge=1, le=1 << 50)]  # of one row
    note: str = ""


class Answered(msgspec.Struct, frozen=True, tag="answered"):
    outputs: bytes = b""  # a line of JSON for each row
    is_too_large: bool = False


class StepCall(msgspec.Struct, frozen=True):
    """Rows for one model of an application."""

    step: Annotated[int, msgspec.Meta(ge=0)]
    options: bytes
    skipped: Skipped = Skipped()  # of the job's input
    kind: str = ""  # of the output file, which is the input of a later stage
    rows: int = 0  # in that file


class Direction(msgspec.Struct, frozen=True, tag="direction"):
    """A director's response: the next call of a model, or the end of the task."""

    size: int  # bytes written
    call: StepCall | None = None  # None: the output is the task's
    errors: int = 0
    first_error: str = ""
    form: Any = None  # of a sample
    notes: CountedNotes = []  # of the part's encoder
    file_rows: list[int | str] = []  # as in TaskResult


class Replayed(msgspec.Struct, frozen=True, tag="replayed"):
    errors: dict[str, int]  # the failed rows, by the type of their error
    labels_differ: int = 0
    outputs_differ: int = 0


class SelfTested(msgspec.Struct, frozen=True, tag="self-tested"):
    is_called: bool  # False: it has no such rows, and no health path


class Paused(msgspec.Struct, frozen=True, tag="paused"):
    """A Run has used up its turn, and waits for Resume or Stop."""

    rows: int  # of this turn


class Refused(msgspec.Struct, frozen=True, tag="refused"):
    """The request failed, the child lives on. `code` is one of base/errors.py."""

    code: str
    text: str
    recurs: str = ""  # where a load is certain to fail again: "" | here | everywhere
    rows_interact: bool = False


Response: TypeAlias = (
    Ready
    | Loaded
    | Surveyed
    | RowCount
    | TaskResult
    | Paused
    | Inspected
    | LogOpened
    | Sampled
    | Direction
    | Answered
    | Replayed
    | SelfTested
    | Refused
)

_ENCODER: Final = msgspec.msgpack.Encoder()
_REQUESTS: Final[msgspec.msgpack.Decoder[Request | End]] = msgspec.msgpack.Decoder(Request | End)
_RESPONSES: Final[msgspec.msgpack.Decoder[Response]] = msgspec.msgpack.Decoder(Response)


def encode(message: Request | End | Response) -> bytes:
    """The message as a frame, its length included."""
    payload = _ENCODER.encode(message)
    return LENGTH.pack(len(payload)) + payload


def frame_length(head: bytes, bytes_max: int = FRAME_BYTES_MAX) -> int:
    """How many bytes follow the 4 of `head`. Raises DecodeError for none and for too many."""
    length: int = LENGTH.unpack(head)[0]
    if not 1 <= length <= bytes_max:
        raise DecodeError(f"a frame has 1 to {bytes_max} bytes, this one declares {length}")
    return length


decode_request: Final = message_decoder(_REQUESTS.decode, "a request to a child")
decode_response: Final = message_decoder(_RESPONSES.decode, "a response from a child")
