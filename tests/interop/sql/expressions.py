"""Generates random expressions of a given type, from edge values and a table of forms."""

import random
import re
from collections.abc import Mapping

# Values that fit a column of the type. Among them, equal values look alike, and sums of floats do not depend on the order.
PLAIN = {
    "bool": ["true", "false"],
    "int2": ["0", "1", "-1", "2", "3", "7", "100"],
    "int4": ["0", "1", "-1", "2", "3", "5", "-7", "10", "255", "256", "1000"],
    "int8": ["0", "1", "-2", "3", "42", "4294967296", "-4294967297"],
    "numeric": ["0.00", "1.00", "-1.50", "2.50", "0.01", "99.99", "100.00", "-12345.67"],
    "float4": ["0", "1.5", "-2.5", "64"],
    "float8": ["0", "1", "-0.5", "2.5", "1024", "-3.25"],
    "text": ["", "a", "ab", "abc", "B", "a b", "a%", "b_", "é", "日本", "it's", "12"],
    "bytea": ["\\x", "\\x00", "\\x0000", "\\x0001", "\\xff", "\\x6162"],
    "uuid": ["00000000-0000-0000-0000-000000000000", "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11", "ffffffff-ffff-ffff-ffff-ffffffffffff"],
    "date": ["2000-01-01", "1999-12-31", "2024-02-29", "2023-01-31", "1970-01-01"],
    "time": ["00:00:00", "12:34:56.789", "23:59:59.999999"],
    "timestamp": ["2000-01-01 00:00:00", "2024-02-29 12:34:56.5", "1969-12-31 23:59:59.999999", "2023-01-31 08:00:00"],
    "timestamptz": ["2000-01-01 00:00:00+00", "2024-03-31 01:30:00+01", "2024-10-27 02:30:00+02", "1985-07-04 23:00:00-08"],
    "interval": ["0", "1 day", "-90 minutes", "1 mon", "1 year 2 mons 3 days 04:05:06.7"],
    "jsonb": ["null", "1", '"a"', "[]", '[1, "a", null]', '{"a": 1}', '{"b": [2, 3], "a": {"ab": true}}'],
    "int4[]": ["{}", "{1}", "{1,2,3}", "{3,NULL,0}"],
    "text[]": ["{}", "{a}", "{a,ab}", '{b,"",NULL,"a b"}'],
}
EDGES = {
    "int2": ["32767", "-32768"],
    "int4": ["2147483647", "-2147483648", "65536"],
    "int8": ["9223372036854775807", "-9223372036854775808", "2147483648"],
    "numeric": ["0", "0.5", "3", "1e-20", "1e25", "123456789012345678901234567890.123456789", "0.999999", "NaN", "Infinity", "-Infinity"],
    "float4": ["0.1", "3.4e38", "1e-38", "16777216", "NaN", "-Infinity"],
    "float8": ["-0", "0.1", "1e15", "1.7e308", "5e-324", "123456.789", "NaN", "Infinity", "-Infinity"],
    "text": [" a ", " 7 ", "-1.5e3", "t", "off", "\\", 'a"b', "a,b", "\n", "2024-02-30", "2024-02-29 1:2", "1 week", "{1,2}", "[1]", "😀"],
    "date": ["0001-01-01", "0044-03-15 BC", "9999-12-31", "infinity", "-infinity"],
    "time": ["24:00:00"],
    "timestamp": ["0001-01-01 00:00:00", "9999-12-31 23:59:59.999999", "2024-03-31 02:30:00", "infinity", "-infinity"],
    "timestamptz": ["1900-01-01 00:00:00+00", "infinity"],
    "interval": ["24 hours", "30 days", "-1 mon 1 day", "0.000001 seconds", "1000 years"],
    "jsonb": ["1.50", "true", '"\\u00e9\\n"', "{}", "[[1], [2, [3]]]", '{"a": null, "a": 2}'],
}

# In a form, `<TYPE>` is an expression, `<T>` one of the form's own type, `<A>` one of a type that is drawn once per form, `<number>`
# one of any numeric type, `<n>` a small integer, and `[[x¦y]]` one of the choices. Forms are separated by `;`. TOTAL forms never fail on
# PLAIN values, so they may stand where the plan decides whether they are evaluated.
GENERIC = "CASE WHEN <bool> THEN <T> ELSE <T> END; CASE <A> WHEN <A> THEN <T> END; [[coalesce¦nullif¦greatest¦least]](<T>, <T>)"
TOTAL = {
    "bool": """<A> [[=¦<>¦<¦<=¦>¦>=]] <A>; <number> [[=¦<¦>=]] <number>; <A> IS [[¦NOT]] DISTINCT FROM <A>; <A> IS [[¦NOT]] NULL;
        <A> [[¦NOT]] BETWEEN [[¦SYMMETRIC]] <A> AND <A>; <A> [[¦NOT]] IN (<A>, <A>, <A>); <T> [[AND¦OR]] <T>; NOT <T>;
        <T> IS [[TRUE¦NOT TRUE¦FALSE¦UNKNOWN]]; <text> [[LIKE¦NOT LIKE¦ILIKE]] '[[a%¦%b¦_¦%¦a\\%¦A_%]]'; starts_with(<text>, <text>);
        <text> [[~¦!~¦~*]] '[[^a¦b$¦[0-9]+¦(a|b)c?¦\\s]]'; <int4> [[= ANY¦<> ALL¦> ANY]] (<int4[]>); <int4[]> [[@>¦<@¦&&]] <int4[]>;
        <jsonb> [[@>¦<@]] <jsonb>; <jsonb> ? <text>; (<int4>, <text>) [[=¦<¦>=]] (<int4>, <text>); <date> [[=¦<]] <timestamp>""",
    "int4": """<T> [[+¦-¦&¦|¦#]] <T>; <int2> * <n>; <T> [[/¦%]] [[2¦3¦-5]]; - <T>; abs(<T>); length(<text>); octet_length(<text>);
        strpos(<text>, <text>); <bool>::int4; <date> - <date>; cardinality(<int4[]>); <int4[]>[<n>]; length(<bytea>); ascii(<text>)""",
    "int8": "<T> [[+¦-]] <int4>; <int4>::int8 * <n>",
    "numeric": "<T> [[+¦-]] <T>; <T> * <n>; abs(<T>); <T> + <int8>",
    "float8": "<T> [[+¦-]] <T>; abs(<T>); <int4>::float8",
    "text": """<T> || <T>; <T> || <int4>; [[lower¦upper¦reverse¦btrim¦md5¦initcap¦quote_literal¦quote_ident]](<T>); substr(<T>, <n>);
        [[left¦right¦repeat¦lpad]](<T>, <n>); [[replace¦translate]](<T>, <T>, <T>); concat(<A>, <T>); concat_ws(<T>, <T>, <A>); <A>::text;
        <jsonb> ->> [[<T>¦<n>]]; jsonb_typeof(<jsonb>); encode(<bytea>, '[[hex¦base64¦escape]]'); array_to_string(<text[]>, <T>)""",
    "bytea": "<T> || <T>; convert_to(<text>, 'UTF8'); sha256(<T>)",
    "date": "<T> [[+¦-]] <n>; <timestamp>::date",
    "time": "<T> [[+¦-]] <interval>; <timestamp>::time",
    "timestamp": "<T> [[+¦-]] <interval>; <date> + <time>; date_trunc('[[year¦quarter¦month¦week¦day¦hour]]', <T>)",
    "timestamptz": "<T> [[+¦-]] <interval>; <timestamp> AT TIME ZONE '[[UTC¦Europe/Berlin¦America/New_York]]'",
    "jsonb": "<T> -> [[<text>¦<n>]]; <T> #> <text[]>; to_jsonb(<int4>); jsonb_build_object('a', <text>); jsonb_strip_nulls(<T>)",
    "int4[]": "ARRAY[<int4>, <int4>]; <T> || [[<T>¦<int4>]]",
    "text[]": "string_to_array(<text>, <text>); array_remove(<T>, <text>)",
}
FIELDS = "[[year¦month¦day¦hour¦minute¦second¦epoch¦dow¦doy¦week¦quarter¦century¦microseconds]]"
PARTIAL = {
    "bool": "[[<text>¦<int4>¦<jsonb>]]::bool; <text> [[LIKE¦ILIKE]] <text>; isfinite(<date>); <text>::char(3) = <text>::char(5)",
    "int2": "<T> [[+¦-¦*¦/¦%]] <T>; - <T>; abs(<T>); [[<number>¦<text>]]::int2",
    "int4": """<T> [[*¦/¦%¦<<¦>>]] <T>; <int2> [[+¦*]] <T>; ~ <T>; [[<number>¦<text>¦<jsonb>]]::int4; [[gcd¦lcm]](<T>, <T>);
        get_byte(<bytea>, <n>); jsonb_array_length(<jsonb>); scale(<numeric>); array_position(<int4[]>, <T>)""",
    "int8": "<T> [[+¦-¦*¦/¦%¦&]] [[<T>¦<int4>¦<int2>]]; - <T>; abs(<T>); [[<number>¦<text>]]::int8",
    "numeric": f"""<T> [[*¦/¦%]] [[<T>¦<int4>]]; [[round¦trunc]](<T>, <n>); [[round¦ceil¦floor¦sign¦sqrt¦ln¦trim_scale]](<T>); <T> ^ <n>;
        [[<number>¦<text>]]::numeric[[¦(5, 2)¦(20)]]; div(<T>, <T>);
        extract({FIELDS} FROM [[<timestamp>¦<timestamptz>¦<date>¦<interval>]])""",
    "float4": "<T> [[+¦-¦*¦/]] <T>; [[<number>¦<text>]]::float4",
    "float8": f"""<T> [[+¦*¦/]] <number>; [[round¦ceil¦floor¦trunc¦sign¦sqrt]](<T>); [[<number>¦<text>]]::float8; - <T>;
        date_part('{FIELDS}', <timestamp>)""",
    "text": """substr(<T>, <n>, <n>); split_part(<T>, <T>, <n>); [[ltrim¦rtrim]](<T>, <T>); rpad(<T>, <n>, <T>); chr(<int4>); to_hex(<int8>);
        overlay(<T> PLACING <T> FROM <n>); <T>::[[varchar(2)¦char(3)]]::text; format('%s %L', <A>, <T>); convert_from(<bytea>, 'UTF8');
        regexp_replace(<T>, '[[a¦(.)b¦\\s+]]', '[[x¦\\&\\&]]', '[[g¦i]]'); to_char(<timestamp>, 'YYYY-MM-DD HH24:MI:SS.US Dy Mon')""",
    "bytea": "<text>::bytea; substr(<T>, <n>, <n>); decode(<text>, '[[hex¦escape]]')",
    "uuid": "md5(<text>)::uuid; <text>::uuid",
    "date": "<T> + <int4>; <timestamptz>::date; make_date(<int4>, <n>, <int2>)",
    "time": "<T>::time(1); <interval>::time",
    "timestamp": "<date> + <interval>; <timestamptz>::timestamp; <T>::timestamp(0); <timestamptz> AT TIME ZONE '[[Asia/Kolkata¦UTC]]'",
    "timestamptz": "[[<date>¦<timestamp>]]::timestamptz; to_timestamp(<int4>); date_trunc('[[month¦day¦hour]]', <T>)",
    "interval": """<T> [[+¦-]] <T>; - <T>; <T> [[*¦/]] [[<n>¦1.5¦0.3]]; <timestamp> - <timestamp>; <time> - <time>; <text>::interval;
        [[justify_days¦justify_hours¦justify_interval]](<T>); age(date '2020-01-31' + <int2>, date '2020-03-31' + <time>)""",
    "jsonb": "<T> || <T>; <T> - [[<text>¦<n>]]; jsonb_set(<T>, <text[]>, <T>); <text>::jsonb; to_jsonb(<A>); jsonb_build_array(<A>, <T>)",
    "int4[]": "<text>::int4[]; <text[]>::int4[]",
}
NUMBERS = ["int2", "int4", "int8", "numeric", "float4", "float8"]


def quote(value: str) -> str:
    return "'" + value.replace("'", "''") + "'"


def edge_cases() -> list[str]:
    """Each cast of each value, and each arithmetic operator and comparison on each pair of numbers and of times."""
    values = {type_: [f"({quote(value)}::{type_})" for value in PLAIN[type_] + EDGES.get(type_, [])] for type_ in PLAIN}
    cases = [f"{value}::{target}" for type_ in PLAIN for value in values[type_] for target in PLAIN]
    for types, operators in (NUMBERS, "+-*/%=<"), (["date", "time", "timestamp", "timestamptz", "interval"], "+-=<"):
        group = [value for type_ in types for value in values[type_]]
        cases += [f"{left} {operator} {right}" for left in group for operator in operators for right in group]
    return cases


class Generator:
    """`columns` maps types to the columns that expressions may use. With `is_total`, no expression fails on PLAIN values."""

    def __init__(self, dice: random.Random, columns: Mapping[str, list[str]], is_total: bool) -> None:
        self.dice, self.columns, self.is_total = dice, columns, is_total

    def literal(self, type_: str) -> str:
        if self.dice.random() < 0.06:
            return f"NULL::{type_}"
        values = PLAIN[type_] + ([] if self.is_total else EDGES.get(type_, []))
        return f"{quote(self.dice.choice(values))}::{type_}"

    def expression(self, type_: str, depth: int) -> str:
        dice = self.dice
        if depth <= 0:
            return dice.choice(self.columns[type_]) if self.columns.get(type_) and dice.random() < 0.7 else self.literal(type_)
        tables = [TOTAL] if self.is_total else [TOTAL, PARTIAL]
        forms = [form for table in tables if type_ in table for form in table[type_].split(";")]
        form = dice.choice(forms if forms and dice.random() < 0.85 else GENERIC.split(";")).strip()
        form = re.sub(r"\[\[(.*?)\]\](?!\])", lambda choices: dice.choice(choices[1].split("¦")), form)
        any_type = dice.choice([*self.columns] if self.columns and dice.random() < 0.8 else [*PLAIN])

        def operand(hole: re.Match[str]) -> str:
            if hole[1] == "n":
                return f"({dice.randint(-2, 5)})"
            wanted = {"T": type_, "A": any_type, "number": dice.choice(NUMBERS)}.get(hole[1], hole[1])
            return f"({self.expression(wanted, dice.randrange(depth))})"

        return re.sub(r"<(\w+(?:\[\])?)>", operand, form)
