#!/usr/bin/env python3
"""Times ranked searches, sorting and aggregations on passages of 140 words, beside tantivy.

    pip install tantivy
    benches/ranking.py target/release/kv-node [--corpus PATH] [--passages 1000000]

Without a corpus it makes up a language, whose words have Zipf's frequencies and English endings. It picks the words of its queries by
the share of the passages that have them. Each query returns ten results and the number of all.

A figure is the median CPU time of one query, in batches that the sides run in turns on one core. That of kv is of the whole server,
with its work for the connection. tantivy runs in this process, on one segment in memory. It stems the words of a phrase too, and counts
stop words in its positions, so its phrase can find other passages. The nodes' data are in temporary directories.
"""

import argparse
import array
import collections
import collections.abc
import contextlib
import itertools
import pathlib
import random
import re
import statistics
import time

import tantivy
from search_node import Node, one_core

PASSAGE_WORDS_COUNT = 140
RUN_WORDS_COUNT = 10
TAGS_COUNT = 40
STOP_WORDS = re.findall(r"\w+", """the of a to and is in that for it as with be are on or by this not an if at but will
    no into such their then there these they was""")
# The shares of the passages that have the words of the question.
QUESTION_SHARES = [0.3, 0.15, 0.08, 0.04, 0.02, 0.01]
# The share of the passages that have the phrase, and the most that have either of its words.
PHRASE_SHARE = 0.02
PHRASE_WORD_SHARE_MAX = 0.3
ROUNDS_COUNT = 7
BATCH_SECONDS = 0.1
# A slow query gets fewer rounds.
QUERY_SECONDS_MAX = 4


class Passages(collections.abc.Sequence):
    """Passages that consist of runs of words of one text. They are joined when they are read, so a million take little memory."""

    def __init__(self, words, starts, run_words_count):
        self.text = " ".join(words) + " "
        self.offsets = array.array("Q", itertools.accumulate((len(word) + 1 for word in words), initial=0))
        self.starts = array.array("I", starts)
        self.run_words_count = run_words_count
        self.runs_count = PASSAGE_WORDS_COUNT // run_words_count

    def __len__(self):
        return len(self.starts) // self.runs_count

    def __getitem__(self, at):
        if at >= len(self):
            raise IndexError(at)
        starts = self.starts[at * self.runs_count:(at + 1) * self.runs_count]
        return " ".join(self.text[self.offsets[start]:self.offsets[start + self.run_words_count] - 1] for start in starts)


def made_up_passages(count):
    syllables = [consonant + vowel for consonant in "bdfgklmnprtvz" for vowel in "aiou"]
    stems = list(dict.fromkeys("".join(random.choices(syllables, k=random.randint(2, 3))) + random.choice("kmpt") for _ in range(12_000)))
    weights = {stem + ending: share / (rank + 8)
               for rank, stem in enumerate(stems) for ending, share in [("", 0.6), ("s", 0.25), ("ed", 0.1), ("ing", 0.05)]}
    weights |= {word: 0.8 / (rank + 1) for rank, word in enumerate(STOP_WORDS)}
    # Each passage is made of runs of a long text. Some words of that always come in pairs.
    weights |= {f"{one} {other}": 0.002 for one, other in zip(stems[50:150], stems[150:250], strict=True)}
    text = " ".join(random.choices(list(weights), list(weights.values()), k=3_000_000)).split()
    places = range(len(text) - RUN_WORDS_COUNT)
    starts = (start for _ in range(count) for start in random.choices(places, k=PASSAGE_WORDS_COUNT // RUN_WORDS_COUNT))
    return Passages(text, starts, RUN_WORDS_COUNT)


def cut_passages(path, count):
    """Passages at even distances in the text of a file, or of all files below a directory. They overlap if the text is short."""
    files = sorted(file for file in path.rglob("*") if file.is_file()) if path.is_dir() else [path]
    words = [word for file in files for word in re.findall(r"[^\W_]+", file.read_text(errors="replace"))]
    if len(words) < 2 * PASSAGE_WORDS_COUNT:
        raise SystemExit(f"{path} has too little text")
    starts = [at * (len(words) - PASSAGE_WORDS_COUNT) // count for at in range(count)]
    random.shuffle(starts)
    return Passages(words, starts, PASSAGE_WORDS_COUNT)


def choose_queries(passages, analyzer):
    """A word, the words of a question, and a phrase."""
    sample = random.sample(passages, min(len(passages), 3000))
    stems = collections.Counter(stem for passage in sample for stem in set(analyzer.analyze(passage)))
    texts = [passage.lower().split() for passage in sample]
    words = collections.Counter(word for text in texts for word in text if word.isalpha() and len(word) > 3 and word not in STOP_WORDS)
    shares = {word: stems[stem] / len(sample) for word, _ in words.most_common(5000) for stem in analyzer.analyze(word)}
    pairs = collections.Counter(pair for text in texts for pair in dict.fromkeys(itertools.pairwise(text))
                                if all(shares.get(word, 1) <= PHRASE_WORD_SHARE_MAX for word in pair))

    def word_in(share):
        return min(shares, key=lambda word: abs(shares[word] - share))

    phrase = min(pairs, key=lambda pair: abs(pairs[pair] / len(sample) - PHRASE_SHARE))
    return word_in(0.25), [word_in(share) for share in QUESTION_SHARES], " ".join(phrase)


class Tantivy:
    def __init__(self, passages, analyzer):
        schema = tantivy.SchemaBuilder()
        schema.add_text_field("text", stored=True, tokenizer_name="english")
        self.index = tantivy.Index(schema.build())
        self.index.register_tokenizer("english", analyzer)
        writer = self.index.writer(heap_size=2_000_000_000, num_threads=1)
        for passage in passages:
            writer.add_document(tantivy.Document(text=passage))
        writer.commit()
        writer.wait_merging_threads()
        self.index.reload()
        self.searcher = self.index.searcher()
        if self.searcher.num_segments > 1:
            print(f"tantivy has {self.searcher.num_segments} segments, and not one\n")

    def search(self, query, has_content):
        result = self.searcher.search(self.index.parse_query(query, ["text"]), 10, count=True)
        for _, address in result.hits if has_content else []:
            self.searcher.doc(address)
        return result.count


def measure(sides):
    """For each pair of a query and its CPU clock, the number of its matches and its milliseconds."""
    times = [[] for _ in sides]
    spent = [0.0 for _ in sides]
    counts = [int(query()) for query, _ in sides]
    for _ in range(ROUNDS_COUNT):
        for at, (query, clock) in enumerate(sides):
            if spent[at] > QUERY_SECONDS_MAX:
                continue
            started, before, runs_count = time.perf_counter(), clock(), 0
            while time.perf_counter() - started < BATCH_SECONDS:
                query()
                runs_count += 1
            times[at].append((clock() - before) * 1000 / runs_count)
            spent[at] += time.perf_counter() - started
    return counts, [statistics.median(side) for side in times]


def row(name, nodes, request, theirs=None):
    sides = [(lambda node=node: node.ask(*request, "TIMEOUT", 0)[0], node.cpu_seconds) for node in nodes]
    counts, times = measure(sides + ([(theirs, time.process_time)] if theirs else []))
    if len(set(counts[:len(nodes)])) > 1:
        raise SystemExit(f"the programs disagree about {request}: {counts}")
    ours = " | ".join(f"{milliseconds:.2f}" for milliseconds in times[:len(nodes)])
    peer = f"{counts[-1]:,} | {times[-1]:.2f} | {times[0] / times[-1]:.2f}" if theirs else " | | "
    print(f"| {name} | {counts[0]:,} | {ours} | {peer} |", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", nargs="+", metavar="program", help="kv-node; the ratio is that of the first one")
    parser.add_argument("--passages", type=int, default=100_000)
    parser.add_argument("--corpus", type=pathlib.Path, help="a text file, or a directory of them")
    arguments = parser.parse_args()
    random.seed(1)

    passages = cut_passages(arguments.corpus, arguments.passages) if arguments.corpus else made_up_passages(arguments.passages)
    analyzer = (tantivy.TextAnalyzerBuilder(tantivy.Tokenizer.simple()).filter(tantivy.Filter.lowercase())
                .filter(tantivy.Filter.custom_stopword(STOP_WORDS)).filter(tantivy.Filter.stemmer("english")).build())
    word, question, phrase = choose_queries(passages, analyzer)
    peer = Tantivy(passages, analyzer)

    with contextlib.ExitStack() as stack:
        nodes = [Node(program, stack) for program in arguments.programs]
        print("| documents | seconds | documents a second | reserved MB | real MB |\n|---|--:|--:|--:|--:|")
        for node in nodes:
            print(node.fill("passages", "text TEXT tag TAG", len(passages),
                            lambda at: ["text", passages[at], "tag", f"part{at % TAGS_COUNT}"]), flush=True)

        names = ["kv"] if len(nodes) == 1 else arguments.programs
        print(f"\n| query | matches | {' | '.join(f'{name}, ms' for name in names)} | matches in tantivy | tantivy, ms | ratio |")
        print("|---|" + "--:|" * (len(nodes) + 4))
        ranked = [("a word in a quarter of the passages", word, word), ("any of six words", "|".join(question), " ".join(question)),
                  ("a phrase", f'"{phrase}"', f'"{phrase}"')]
        with one_core(*nodes):
            for name, ours, theirs in ranked:
                row(name, nodes, ["FT.SEARCH", "i", ours], lambda theirs=theirs: peer.search(theirs, True))
                row("the same without the texts", nodes, ["FT.SEARCH", "i", ours, "NOCONTENT"], lambda theirs=theirs: peer.search(theirs, False))
            row("`*`, sorted by a tag", nodes, ["FT.SEARCH", "i", "*", "SORTBY", "tag"])
            row("`GROUPBY` with a count", nodes, ["FT.AGGREGATE", "i", "*", "GROUPBY", 1, "@tag", "REDUCE", "COUNT", 0])
            row("`LOAD * LIMIT 0 10`", nodes, ["FT.AGGREGATE", "i", "*", "LOAD", "*", "LIMIT", 0, 10])


if __name__ == "__main__":
    main()
