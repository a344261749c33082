"""Compares text search and trigrams with PostgreSQL on random texts, queries and options, in the text and the binary format."""

from collections.abc import Iterator
from random import Random

import psycopg
from servers import Failed, Server

PIECES = (
    "a b e E x ab com org Cats running the or é ß Öl 日 \u0301 1 2 30 0x . . . .. - - - _ / / @ : :// ~ + & # ; < > </ <!-- --> ' \" = ? , "
    "<b> <script> </script> <?x <!D &amp; &#x1f; a.bc %"
).split() + [" "] * 6
WORDS = "cat cats dog the a of running ran skies fat-cat rat rats 12 3.5 <i> generously a.com/x sea seas, shore. catalog".split()
LEXEMES = "a b c ab abc".split()


def quoted(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


class Generator(Random):
    def noise(self, pieces: list[str], most: int, separator: str = "") -> str:
        return quoted(separator.join(self.choices(pieces, k=self.randint(0, most))))

    def vector(self) -> str:
        def entry() -> str:
            positions = ",".join(f"{self.randint(1, 9)}{self.choice(['', '', 'A', 'b', 'C'])}" for _ in range(self.choice([0, 1, 1, 2, 2, 3])))
            return self.choice(LEXEMES) + (positions and ":" + positions)

        return quoted(" ".join(entry() for _ in range(self.randint(0, 6)))) + "::tsvector"

    def query(self, words: list[str], depth: int) -> str:
        if depth == 0 or self.random() < 0.2:
            return self.choice(words) + self.choice([""] * 6 + [":*", ":A", ":bd*"])
        left, right = self.query(words, depth - 1), self.query(words, depth - 1)
        return self.choice(["{}", "({})", "({})", "({})", "!({})", "!{}"]).format(f"{left} {self.choice('& & | | <-> <-> <2> <0>'.split())} {right}")

    def statements(self) -> Iterator[str]:
        text, prose, v, w = self.noise(PIECES, 30), self.noise(WORDS, 40, " "), self.vector(), self.vector()
        p, q = (f"'{self.query(LEXEMES, depth)}'::tsquery" for depth in (2, 3))
        english = f"to_tsquery('english', '{self.query(WORDS[:12], 2)}')"
        least = self.randint(1, 6)
        options = f"MinWords={least}, MaxWords={least + self.randint(1, 6)}, MaxFragments={self.choice([0, 0, 1, 3])}, ShortWord={self.randint(0, 4)}"
        a, b = (self.noise("a b ab ca É 1 - ,".split() + [" "], most) for most in (7, 16))
        yield f"SELECT string_agg(tokid || '=' || token, '|'), to_tsvector('english', {text}) FROM ts_parse('default', {text})"
        yield f"SELECT {q}, querytree({q}), {v} @@ {q}, {w} @@ {q}, {v} @@ {p}, {p} < '{self.query(LEXEMES, 2)}', {v} < {w}, {v} || {w}"
        yield f"SELECT ts_rank({v}, {p}, {self.randrange(64)}), ts_rank_cd(to_tsvector('english', {prose}), {english}, {self.randrange(64)})"
        yield f"SELECT to_tsquery('english', '{self.query(WORDS[1:6], 3)}'), phraseto_tsquery('english', {prose})"
        yield f"SELECT ts_headline('english', {prose}, {english}, '{options}')"
        yield "SELECT websearch_to_tsquery('english', {})".format(self.noise('cat dog the or OR - " : ( & _'.split() + [" "] * 5, 12))
        yield "SELECT {}::{}".format(self.noise([*"aab12:,*'\\&!()  ", "<->", "<1>"], 6), self.choice(["tsvector", "tsquery"]))
        yield f"SELECT show_trgm({a}), similarity({a}, {b}), word_similarity({a}, {b}), strict_word_similarity({a}, {b}), unaccent({text})"


def answers(server: Server, statements: list[str]) -> Iterator[object]:
    server.psql("CREATE DATABASE search")
    with psycopg.connect(f"host=127.0.0.1 port={server.port} user=postgres dbname=search", autocommit=True) as connection:
        connection.execute("CREATE EXTENSION pg_trgm; CREATE EXTENSION unaccent")
        for statement in statements:
            try:
                yield [connection.execute(statement.encode(), binary=binary).fetchall() for binary in (False, True)]
            except psycopg.DatabaseError as error:
                yield error.sqlstate


def check(reference: Server, subject: Server, cases: int, seed: int) -> str:
    generator = Generator(seed)
    statements: list[str] = []
    while len(statements) < cases:
        statements += generator.statements()
    results = zip(statements, list(answers(reference, statements)), list(answers(subject, statements)))
    if differences := [f"{text}\n  PostgreSQL: {theirs}\n  Flotilla:   {ours}" for text, theirs, ours in results if theirs != ours]:
        raise Failed("\n".join([*differences[:20], f"{len(differences)} of {len(statements)} statements differ"]))
    return f"{len(statements)} statements have the same results"
