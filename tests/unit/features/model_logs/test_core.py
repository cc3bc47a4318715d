from idunno.features.model_logs.core import MODEL_BYTES_MAX, NODE_BYTES_MAX, Buffers, Source, with_hints

SOURCE = Source(1, 7)


def test_a_flood_keeps_the_newest_lines_and_spares_other_models():
    buffers = Buffers()
    buffers.add("quiet", SOURCE, ["once"], 5)
    buffers.add("loud", SOURCE, [*["x" * 10_000] * 1_000, "last"], 4)  # the clock has gone back
    lines, truncated = buffers.after("loud", 0)
    assert truncated
    assert sum(line.size for line in lines) <= MODEL_BYTES_MAX
    assert buffers.after("loud", lines[-2].at_us) == ([lines[-1]], False)
    assert [lines[-1].text, buffers.after("quiet", 0)[0][0].text] == [b"last", b"once"]


def test_many_models_share_the_nodes_bound():
    buffers, models = Buffers(), list(map(str, range(50)))
    for model in models:
        buffers.add(model, SOURCE, ["x" * 4_000] * 120, 1)
    assert sum(line.size for model in models for line in buffers.after(model, 0)[0]) <= NODE_BYTES_MAX
    assert len(buffers.after(models[-1], 0)[0]) == 120


def test_a_refusal_of_the_sandbox_gets_a_hint():
    *lines, hint = with_hints(["Traceback", "PermissionError: [Errno 1] Operation not permitted"])
    assert len(lines) == 2
    assert "--network" in hint
