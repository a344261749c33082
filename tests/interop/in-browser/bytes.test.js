/** The functions of the page that keys and values go through, with hostile ones and with any. */

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { areEqual, endOf, fromBase64, hex, indented, pieces, plain, shellWord, toBase64 } from "../page/bytes.js";
import { changes } from "../page/changes.js";
import { HOSTILE, UNSEEN } from "./hostile.js";

/** The same bytes in each run. */
let seed = 4711;
const next = (/** @type {number} */ below) => (seed = (seed * 48271) % 2147483647) % below;
const ANY = Array.from({ length: 300 }, () => Buffer.from(Array.from({ length: next(24) }, () => (next(3) ? 32 + next(95) : next(256)))));

test("shown text of any bytes has no character that is not seen", () => {
  for (const bytes of [...HOSTILE, ...ANY]) {
    assert.doesNotMatch(plain(bytes), UNSEEN);
    assert.doesNotMatch(plain(bytes), /\ufffd/);
  }
  assert.deepEqual(pieces(Buffer.from("a\u202eb\n")), [{ text: "a", raw: false }, { text: "\\u202e", raw: true }, { text: "b", raw: false }, { text: "\\n", raw: true }]);
  assert.equal(plain(Buffer.from([0x61, 0xff, 0xe2, 0x82])), "a\\xff\\xe2\\x82");
  assert.equal(plain(Buffer.from("𝒦🗝")), "𝒦🗝");
});

test("word of a shell means exactly its bytes", () => {
  const all = [...HOSTILE, ...ANY].filter((bytes) => !bytes.includes(0));
  const words = all.map((bytes) => shellWord(bytes));
  const said = execFileSync("/bin/bash", ["--norc", "-c", `printf '%s\\0' ${words.join(" ")}`], { env: { PATH: "/nowhere", LC_ALL: "C.UTF-8" } });
  let at = 0;
  for (const [index, bytes] of all.entries()) {
    assert.deepEqual(said.subarray(at, at + bytes.length), bytes, `${words[index]}`);
    at += bytes.length + 1;
  }
  assert.equal(at, said.length);
  for (const word of words) assert.doesNotMatch(word ?? "", UNSEEN);
  assert.equal(shellWord(Buffer.from("a\0b")), null);
});

test("base64 is read as it is written", () => {
  for (const bytes of ANY) {
    assert.equal(toBase64(bytes), bytes.toString("base64"));
    assert.ok(areEqual(fromBase64(bytes.toString("base64")), bytes));
  }
});

test("end of a prefix is the first key behind all that begin with it", () => {
  assert.deepEqual([...endOf(Buffer.from("ab"))], [0x61, 0x63]);
  assert.deepEqual([...endOf(Buffer.from([0x61, 0xff, 0xff]))], [0x62]);
  assert.deepEqual([...endOf(Buffer.from([0xff]))], [0]);
});

test("json keeps numbers, texts and names as they were written", () => {
  const set = (/** @type {string} */ json) => indented(Buffer.from(json));
  assert.equal(set('{"__proto__":{"a":12345678901234567890},"b":[1.10,"x, {y}: \\"z\\""],"c":{ }}'), '{\n  "__proto__": {\n    "a": 12345678901234567890\n  },\n  "b": [\n    1.10,\n    "x, {y}: \\"z\\""\n  ],\n  "c": {}\n}');
  assert.equal(set("{nothing"), null);
  assert.equal(indented(Buffer.from([0x22, 0xff, 0x22])), null);
  assert.equal(set("[".repeat(30_000) + "]".repeat(30_000)), null, "brackets alone would become many times as long");
});

test("hex has offset, bytes and text", () => {
  assert.equal(hex(Buffer.from("hello, \u0007 world!!")), "000000  68 65 6c 6c 6f 2c 20 07 20 77 6f 72 6c 64 21 21  hello, · world!!");
});

test("changes are the lines that differ with a little around them", () => {
  const signs = (/** @type {string} */ old, /** @type {string} */ now) => changes(old, now).map((line) => line.sign + line.text);
  assert.deepEqual(signs("a\nb\nc\nd\ne\nf", "a\nb\nc\nD\ne\nf"), [" b", " c", "-d", "+D", " e", " f"]);
  assert.deepEqual(signs("a\nb", "a\nb"), ["…"]);
  const long = Array.from({ length: 5_000 }, (_, at) => `${at}`);
  assert.equal(changes(long.join("\n"), long.toReversed().join("\n")).length, 10_000, "too long to be compared line by line");
});
