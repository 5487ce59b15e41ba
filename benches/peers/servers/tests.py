#!/usr/bin/env python3
"""Tests the logic of the comparisons with made-up measurements. It starts no server."""

import math
import pathlib
import sys
import tempfile
import unittest
from xml.etree import ElementTree

import front_page
import lost_writes
import noticed
import page
import tables
from lost_writes import Outcome
from rounds import Control, NeverQuiet, Probe


class FakeMachine:
    """Its time passes only in turns and pauses. `trouble` says how the machine is at each time."""

    def __init__(self, trouble):
        self.trouble = trouble
        self.time = 0
        self.others = 0
        self.turns = []

    def now(self):
        return self.time

    def sleep(self, seconds):
        self.others += seconds * self.trouble(self.time).get("others", 0)
        self.time += seconds

    def others_seconds(self):
        return self.others

    def probe(self):
        trouble = self.trouble(self.time)
        return Probe(0.005 * trouble.get("cpu", 1), 0.0002 * trouble.get("disk", 1))

    def turn(self, name):
        """A turn takes ten seconds. Its result says whether it began in trouble."""
        def take():
            self.turns.append(name)
            result = "disturbed" if self.trouble(self.time) else "quiet"
            self.sleep(10)
            return result

        return take


def during(first, last, **trouble):
    return lambda time: trouble if first <= time <= last else {}


QUIET = {"row": 5 * [{"a": "quiet", "b": "quiet"}]}


class Rounds(unittest.TestCase):
    def measure(self, trouble, patience_seconds=300, is_strict=True):
        self.machine = FakeMachine(trouble)
        self.lines = []
        self.control = Control(self.machine, patience_seconds, self.lines.append, is_strict)
        return self.control.measure({"row": {name: self.machine.turn(name) for name in "ab"}}, 5)

    def test_a_quiet_machine_repeats_nothing_and_the_order_alternates(self):
        self.assertEqual(self.measure(lambda _: {}), QUIET)
        self.assertEqual("".join(self.machine.turns), "abbaabbaab")

    def test_each_kind_of_disturbance_repeats_the_whole_round_in_its_order(self):
        for trouble, reason in ({"cpu": 2}, "the CPU took 2.0"), ({"disk": 4}, "a sync took 4.0"), ({"others": 1}, "used 50%"):
            with self.subTest(reason):
                self.assertEqual(self.measure(during(30, 32, **trouble)), QUIET)
                self.assertEqual("".join(self.machine.turns[10:]), "ba")
                self.assertIn("round 2 is repeated", self.lines[0])
                self.assertIn(reason, self.lines[0])

    def test_small_variations_are_accepted(self):
        self.measure(during(30, 32, cpu=1.2, disk=2.5, others=0.1))
        self.assertEqual(self.control.repeated_count, 0)

    def test_a_slow_start_is_found_afterwards(self):
        machine = FakeMachine(during(0, 15, disk=4))
        results = Control(machine, 300, lambda _: None).measure({"row": {name: machine.turn(name) for name in "ab"}}, 9)
        self.assertEqual(results["row"], 9 * [{"a": "quiet", "b": "quiet"}])

    def test_a_repetition_waits_for_the_end_of_the_disturbance(self):
        self.assertEqual(self.measure(during(90, 250, disk=4)), QUIET)
        self.assertEqual(self.control.repeated_count, 1)

    def test_a_lasting_disturbance_fails_in_bounded_time_and_never_becomes_usual(self):
        with self.assertRaisesRegex(NeverQuiet, "a sync took 4.0"):
            self.measure(during(90, math.inf, disk=4))
        self.assertEqual(self.machine.time, 100 + 300)

    def test_a_busy_machine_fails_before_the_first_turn(self):
        with self.assertRaisesRegex(NeverQuiet, "other programs"):
            self.measure(during(0, math.inf, others=1))
        self.assertEqual(self.machine.turns, [])

    def test_rounds_that_are_always_disturbed_fail_although_the_pauses_are_quiet(self):
        machine = FakeMachine(lambda _: {})

        def turn():
            machine.sleep(10)
            machine.others += 10

        with self.assertRaises(NeverQuiet):
            Control(machine, 60, lambda _: None).measure({"row": {"a": turn}}, 1)
        self.assertLess(machine.time, 10 + 60 + 11)

    def test_without_the_control_the_summary_says_so(self):
        self.assertNotEqual(self.measure(during(30, 32, disk=4), is_strict=False), QUIET)
        self.assertIn("was off", self.control.summary())


def sample(rate, cpu_us=10):
    return tables.Sample(rate, 1000 / rate, math.nan, 2 * cpu_us, cpu_us, 100, math.nan)


class Tables(unittest.TestCase):
    def setUp(self):
        # The median rates, 700 and 600, contradict the median ratio. A checkpoint falls into one round.
        self.results = {"SET, 1 client": [
            {"kv": sample(700), "valkey": sample(600)},
            {"kv": sample(900, cpu_us=1000), "valkey": sample(1000)},
            {"kv": sample(400), "valkey": sample(500)},
        ]}
        self.titles = {"kv": "kv", "valkey": "Valkey", "etcd": "etcd"}

    def test_the_rates_of_a_row_agree_with_its_ratio(self):
        self.assertEqual(tables.throughput(self.results, self.titles, "valkey").splitlines(), [
            "| workload | kv / Valkey | kv | Valkey | etcd |",
            "|---|--:|--:|--:|--:|",
            "| `SET`, 1 client | 0.90 (0.80 to 1.17) | 900 | **1,000** | |",
        ])

    def test_they_also_agree_with_an_even_number_of_rounds(self):
        self.results["SET, 1 client"].pop()
        self.assertIn("| 0.90 (0.90 to 1.17) | 900 | **1,000** |", tables.throughput(self.results, self.titles, "valkey"))

    def test_a_peer_has_its_ratio_first_where_it_was_measured(self):
        self.results["SET, 64 clients"] = [{"kv": sample(600), "valkey": sample(1200), "etcd": sample(300)}]
        self.assertEqual([line.split(" | ")[1:3] for line in tables.throughput(self.results, self.titles, "valkey", "etcd").splitlines()[::3]], [
            ["kv / etcd", "kv / Valkey"],
            ["2.00 (2.00 to 2.00)", "0.50 (0.50 to 0.50)"],
        ])

    def test_one_server_has_no_ratio(self):
        self.assertIn("| `SET`, 1 client | **700** |", tables.throughput(
            {row: [{"kv": one["kv"]} for one in rounds] for row, rounds in self.results.items()}, {"kv": "kv"}, None))

    def test_a_checkpoint_counts_in_the_costs_but_not_in_the_leaders_time(self):
        self.assertIn("| 1.11 | | 10.0 | 1.00 | | 10.0 | | | |", tables.latency(self.results, self.titles, "valkey"))
        self.assertIn("| 680.0 | 20.0 | | 100 | 100 | | | | |", tables.costs(self.results, self.titles))

    def test_cpu_times_are_compared_within_each_round(self):
        self.assertIn("| `SET`, 1 client | 1.00 (1.00 to 100.00) | |", tables.cpu_ratios(self.results, self.titles, "valkey"))
        self.results["SET, 1 client"][0]["valkey"] = sample(600, cpu_us=0)
        self.assertIn("| `SET`, 1 client | | |", tables.cpu_ratios(self.results, self.titles, "valkey"))

    def test_a_variant_repeats_no_rate(self):
        last = tables.variants(self.results, {"valkey": "variant"}).splitlines()[-1]
        self.assertEqual(last, "| `SET`, 1 client | 1.11 (0.86 to 1.25) |")

    def test_failovers_are_in_milliseconds(self):
        self.assertIn("| hangs | 205 | 204 | 410 | 1.3 |", tables.failover({"hangs": [(0.205, 1), (0.41, 2), (0.204, 1)]}))


class Page(unittest.TestCase):
    def test_only_the_named_place_changes(self):
        text = "a\n<!-- one -->\nold\n<!-- end -->\nb\n<!-- two -->\nkept\n<!-- end -->\n"
        new = page.replaced(text, {"one": "new"})
        self.assertEqual(new, text.replace("old", "\nnew\n"))
        self.assertEqual(page.replaced(new, {"one": "new"}), new)

    def test_a_missing_double_or_unclosed_place_is_refused(self):
        for text in "", 2 * "<!-- one -->\n<!-- end -->\n", "<!-- one -->\nprose\n<!-- two -->\n<!-- end -->\n":
            with self.subTest(text), self.assertRaises(ValueError):
                page.replaced(text, {"one": "new"})

    def test_a_table_is_read_only_from_its_own_section(self):
        text = f"## One\n\nProse.\n\n## Two\n\nProse.\n\n{page.table(['name', 'a', 'b'], [['row', '', '2']])}\n"
        self.assertEqual(page.read_table(text, "## Two"), {"row": {"a": "", "b": "2"}})
        with self.assertRaises(ValueError):
            page.read_table(text, "## One")

    def test_the_manual_has_every_place(self):
        main = "lost-writes resumed-writes noticed syncs run throughput latency leases failover"
        for path, names in ("docs/benchmarks.md", main), ("README.md", "speed"), ("benches/peers/README.md", "costs"):
            text = page.replaced((lost_writes.ROOT / path).read_text("utf-8"), dict.fromkeys(names.split(), "NEW TABLE"))
            self.assertEqual(text.count("NEW TABLE"), len(names.split()))


class Replies:
    """A connection with prepared replies."""

    def __init__(self, answer):
        self.ask = lambda *commands: answer(commands)


class LostWrites(unittest.TestCase):
    def test_a_write_is_confirmed_only_by_enough_disks(self):
        for counts, awaited, expected in ([1, 1], 1, True), ([1, 2], 1, True), ([1, 0], 1, False), ([0, 2], 1, False), ([1, 1], 2, False):
            connection = Replies(lambda _, counts=counts: ["OK", counts])
            self.assertEqual(lost_writes.is_confirmed(connection, "key", awaited), expected, (counts, awaited))

    def test_missing_keys_are_counted_in_every_batch(self):
        absent = {"0", "499", "500", "1200"}
        connection = Replies(lambda commands: [[None if key in absent else "1" for key in commands[0].split()[1:]]])
        self.assertEqual(lost_writes.count_missing(connection, [str(key) for key in range(1201)]), 4)

    def test_table_and_chart_show_zeros_and_stopped_writes(self):
        outcomes = {
            "kv": {"cut": [Outcome(10, 0, True), Outcome(20, 0, True)]},
            "sentinel": {"cut": [Outcome(2000, 1200, True), Outcome(10, 0, False)]},
            "sentinel-waitaof-2": {"cut": [Outcome(3, 0, False), Outcome(4, 0, False)]},
        }
        parts = lost_writes.tables(outcomes)
        self.assertIn("| kv | 0 | 30 |\n| Valkey with Sentinel | 1,200 (0 to 1,200) | 2,010 |", parts["lost-writes"])
        self.assertIn("| Valkey with Sentinel | 1 of 2 |", parts["resumed-writes"])
        drawing = ElementTree.fromstring(drawn("".join(f"<!-- {name} -->\n\n{part}\n\n" for name, part in parts.items())))
        words = [text.text for text in drawing.findall("{*}text")]
        self.assertIn("2 trials", words[0])
        self.assertEqual(words[words.index("kv"):], [
            "kv", "lost 0 of 30", "0",
            "Valkey with Sentinel", "lost 1,200 of 2,010", "1,200",
            "Sentinel, WAITAOF 1 2", "lost 0 of 7", "0*",
            "* Writes stopped during this fault.",
        ])
        self.assertEqual(len(drawing.findall("{*}rect")), 1)


class Noticed(unittest.TestCase):
    def test_only_confirmed_writes_and_messages_count(self):
        outcome = noticed.judge([None, "timeout", None], written="abcd", stored="aaabbcxx", published="mno", received="mmy")
        self.assertEqual(outcome, noticed.Outcome(calls=3, errors=1, writes=4, twice=2, lost=1, messages=3, missed=2))

    def test_the_chart_has_the_sums_of_the_table(self):
        clean, bad = noticed.Outcome(900, 0, 600, 0, 0, 50, 0), noticed.Outcome(800, 700, 500, 0, 3, 40, 2)
        table = noticed.table({"kv": {"crash": [clean], "cut": [clean]}, "sentinel": {"crash": [clean], "cut": [bad]}})
        self.assertIn("| primary is cut off | 1 | 700 of 800 | 0 of 500 | 3 of 500 | 2 of 40 |", table)
        drawing = ElementTree.fromstring(drawn(f"<!-- noticed -->\n\n{table}\n", front_page.draw_noticed))
        title, *words = [text.text for text in drawing.findall("{*}text")]
        self.assertIn("2 failovers", title)
        self.assertEqual(words[:5], ["calls that failed", "kv with its proxy", "0 of 1,800", "Valkey with Sentinel", "700 of 1,700"])
        self.assertEqual(len(drawing.findall("{*}rect")), 3)


def drawn(benchmarks, draw=front_page.draw_lost_writes):
    with tempfile.TemporaryDirectory() as directory:
        path = pathlib.Path(directory, "chart.svg")
        draw(path, benchmarks)
        return path.read_text("utf-8")


class FrontPage(unittest.TestCase):
    def setUp(self):
        self.benchmarks = front_page.BENCHMARKS.read_text("utf-8")

    def test_it_has_the_figures_of_the_benchmarks(self):
        advice = "run benches/peers/servers/front_page.py"
        self.assertIn(front_page.speed(self.benchmarks), front_page.README.read_text("utf-8"), advice)
        self.assertEqual(drawn(self.benchmarks), front_page.CHART.read_text("utf-8"), advice)
        self.assertEqual(drawn(self.benchmarks, front_page.draw_noticed), front_page.NOTICED_CHART.read_text("utf-8"), advice)

    def test_new_measurements_keep_the_worst_row_and_the_mixed_workload(self):
        rows = [[name, "0.50 (0.40 to 0.60)", "5", "9", "**10**"] for name in front_page.WORKLOADS]
        rows += [["slow", "0.10 (0.09 to 0.70)", "100", "**2,000**", "1,000"], ["fast", "0.90 (0.01 to 0.95)", "9", "9", "**10**"]]
        throughput = page.table(["workload", "kv / Valkey", "kv", "kv, one node", "Valkey"], rows)
        speed = front_page.speed(page.replaced(self.benchmarks, {"throughput": throughput}))
        self.assertIn("| slow | | 0.10 (0.09 to 0.70) | 100 | | **1,000** | |\n| mixed: ", speed)
        self.assertNotIn("fast", speed)


if __name__ == "__main__":
    result = unittest.main(exit=False).result
    failed_count = len(result.failures) + len(result.errors)
    print(f"{result.testsRun - failed_count} passed, {failed_count} failed")
    sys.exit(failed_count > 0)
