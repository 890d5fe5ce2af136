"""The content of the console's home page."""

from typing import Any

import pytest

from ops.admin.shared_disks import free_and_total_bytes, shared_disk_warning
from ops.admin.status import StatusResponse, disk_id_of
from ops.console.runbooks import RUNBOOK_DIRECTORY, render_markdown, runbook
from ops.console.views.graphs import (
    LATENCY_UNIT,
    RATE_UNIT,
    THROUGHPUT_UNIT,
    Unit,
    draw_graph,
    traffic_graphs,
)
from ops.console.views.overview import ProblemView, active_jobs, forecast_text
from placement.ids import DriveId
from storage_node.interface import DriveCondition, DriveReport


def status(*states: str, **overrides: Any) -> dict[str, Any]:
    drives = [
        {"path": f"/mnt/d{number}", "id": f"{number:032x}", "state": state, "reason": "<b>",
         "capacity_bytes": 1000, "free_bytes": 500 + number}
        for number, state in enumerate(states)
    ]  # fmt: skip
    return {"state": "ok", "tolerance": 2, "drives": drives, "duties": {}, **overrides}


def test_series_share_an_axis_that_covers_their_peak() -> None:
    graph = draw_graph("Requests", RATE_UNIT, {"all": [0.0, 5.0, 3.0], "failed": [0.0, 0.0, 1.5]})
    assert graph.ticks == ("6/s", "3/s", "0")
    assert [(each.now, each.peak, each.path) for each in graph.series] == [
        ("3/s", "5/s", "M0 200 1 33 2 100h0"),
        ("1.5/s", "1.5/s", "M0 200 1 200 2 150h0"),
    ]


@pytest.mark.parametrize(
    ("unit", "peak", "ticks"),
    [
        (RATE_UNIT, 0.0, ("2/s", "1/s")),
        (RATE_UNIT, 1000.0, ("1,000/s", "500/s")),
        (THROUGHPUT_UNIT, 900.0 * 1024, ("1 MiB/s", "512 KiB/s")),
        (THROUGHPUT_UNIT, 1010.0 * 1024, ("1 MiB/s", "512 KiB/s")),
        (THROUGHPUT_UNIT, 33.0 * 2**20, ("40 MiB/s", "20 MiB/s")),
        (LATENCY_UNIT, 0.9, ("1 s", "500 ms")),
    ],
)
def test_axis_labels_are_round(unit: Unit, peak: float, ticks: tuple[str, str]) -> None:
    assert draw_graph("", unit, {"": [peak]}).ticks[:2] == ticks


def test_latency_has_gaps_where_there_were_no_requests() -> None:
    (series,) = draw_graph("", LATENCY_UNIT, {"": [0.01, 0.0, 0.005, 0.005]}).series
    assert series.path == "M0 0h0M2 100 3 100h0"


def test_rates_use_readable_units() -> None:
    names = ("requests", "failures", "received_bytes", "sent_bytes", "half_seconds", "most_seconds")
    rates = zip(names, (1234.0, 1 / 30, 2e6, 0.0, 0.0042, 0.0), strict=True)
    graphs = traffic_graphs({"rates": {name: [value] for name, value in rates}})
    assert [series.now for graph in graphs for series in graph.series] == [
        *("1,234/s", "2/min", "0 B/s", "1.91 MiB/s", "4.2 ms", "–"),
    ]
    assert traffic_graphs({}) == [], "an earlier release sends no rates"


def test_drives_on_one_disk_get_a_warning_and_count_once_for_capacity() -> None:
    now = status("up", "up", "up", "up", "missing")
    assert (
        shared_disk_warning(StatusResponse.from_json(now)),
        free_and_total_bytes(StatusResponse.from_json(now)),
    ) == ("", (2006, 4000))
    now["drives"][0]["disk"] = now["drives"][1]["disk"] = ":8"
    assert shared_disk_warning(StatusResponse.from_json(now)).endswith(
        "would fail together: /mnt/d0, /mnt/d1."
    )
    assert free_and_total_bytes(StatusResponse.from_json(now)) == (1506, 3000), (
        "the missing drive has no capacity"
    )
    assert "more drives than the store can lose" in shared_disk_warning(
        StatusResponse.from_json({**now, "tolerance": 1})
    )
    now["drives"][2]["disk"] = now["drives"][3]["disk"] = ":9"
    assert shared_disk_warning(StatusResponse.from_json(now)).startswith(
        "2 disks each hold several drives"
    )
    for drive in now["drives"][:4]:
        drive["disk"] = ":8"
    assert "all data is lost" in shared_disk_warning(StatusResponse.from_json(now))
    assert free_and_total_bytes(StatusResponse.from_json(now)) == (503, 1000)


def test_same_device_number_on_two_machines_means_different_disks() -> None:
    def on(path: str, device: int) -> str:
        return disk_id_of(
            DriveReport(DriveId(bytes(16)), path, DriveCondition.UP, 1, 1, 1, 1, 1, device=device)
        )

    assert on("/mnt/d1", 8) == on("/mnt/d2", 8) != on("/mnt/d3", 9)
    assert on("m1:9100:/mnt/d1", 8) == on("m1:9101:/mnt/d1", 8) != on("m2:9100:/mnt/d1", 8)
    assert on("m1:9100:/mnt/d1", 0) == "", "a node of an earlier release reports no device"


def test_only_commands_in_a_message_become_code() -> None:
    problem = ProblemView("/mnt/a`b is full. Run `ostraka admin drive add`.")
    assert problem.message_parts == ["/mnt/a`b is full. Run ", "ostraka admin drive add", "."]


def test_forecast_is_rounded() -> None:
    assert forecast_text(36 * 86_400) == "full in about 5 weeks"
    assert forecast_text(5 * 3600) == "full in about 5 hours"
    assert forecast_text(None) == ""


def test_idle_jobs_are_omitted() -> None:
    repair = {"unit": "objects", "per_second": 2.0, "left": 600, "eta_seconds": 300.0}
    idle = {"unit": "bytes", "per_second": 0.0, "left": 0, "eta_seconds": 0.0}
    (job,) = active_jobs(status("up", duties={"repair": repair, "moves": idle}))
    assert (job.rate, job.left, job.until) == (
        "2 objects per second",
        "600 objects left",
        "5 minutes",
    )


def test_every_runbook_renders() -> None:
    for path in RUNBOOK_DIRECTORY.glob("Ostraka*.md"):
        html = runbook(path.stem)
        assert "<h3>What to do</h3>" in html, path
        assert "```" not in html
        assert "](" not in html
        assert "Severity:" not in html
    assert "<ul>" in runbook("OstrakaMetadataFull").partition("</ol>")[0], "a nested list"
    assert runbook("../docs/console") == ""
    assert runbook("Nothing") == runbook("OstrakaNothing") == runbook("README") == ""


def test_markdown_links_only_to_other_runbooks() -> None:
    html = render_markdown(
        "[a](OstrakaDriveDead.md) [b](../docs/etcd.md) [c](https://example.com)"
        " [d](javascript:x) <https://example.com> ![e](https://example.com/e.png)"
    )
    assert html.startswith('<p><a href="/runbook?name=OstrakaDriveDead">a</a> b c ')
    assert (html.count("<a"), html.count("</a>"), "<img" in html) == (1, 1, False)


def test_markdown_escapes_html_and_renders_tables_without_inline_styles() -> None:
    html = render_markdown("<script>x</script>\n\n| a |\n|--:|\n| <b> |")
    assert "&lt;script&gt;" in html
    assert "<td>&lt;b&gt;</td>" in html
