/** Keys that try to become more than text. Each is a value too. */

/** @type {Buffer[]} */
export const HOSTILE = [
  "<img src=x onerror=alert(1)>",
  "<script>alert(2)</script>",
  "\"><svg onload=alert(3)>",
  "javascript:alert(4)",
  "https://elsewhere.example/?q=",
  "../../etc/passwd",
  "__proto__",
  "constructor",
  "'; touch hacked; $(touch hacked) `touch hacked` \\",
  "-rf",
  "evil/\u202egnp.exe",
  "a\u200db\u2066c",
  "two\r\nSet-Cookie: hacked=1",
  "\u001b[31mred\u001b]0;title\u0007",
  "${alert(5)}{{alert(6)}}",
  "مفتاح/עברית",
  "𝒦ey 🗝️",
  "zero\0byte",
  "/100%2F//#a+b&key=c? /",
]
  .map((text) => Buffer.from(text))
  .concat(Buffer.from([0xff, 0xfe, 0x27, 0x80, 0xc0, 0xaf, 0xed, 0xa0, 0x80]));

/** Characters that must never reach the page as they are. */
export const UNSEEN = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/u;
