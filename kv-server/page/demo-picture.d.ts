/** The demo's cluster as `/picture` tells of it. Times are seconds, and `ago` counts back from now. */

import type { Member as Drawn, Scene } from "./scene.js";

type Maybe<T> = T | null;

export interface Member extends Drawn {
  url: string;
  slow: boolean;
  sync_ms: number;
}

export interface Clients {
  /** Writes in a second. */
  rate: number;
  saved: number;
  lost: number;
  stale: number;
  unanswered: number;
  longest: number;
  /** Saved writes, reads, whether writes wait, and the milliseconds of a gap that ended; four bars are a second. */
  bars: [number, number, 0 | 1, number][];
}

export interface Bank {
  /** Of all accounts: as it was read, and as it has to be. */
  sum: number;
  total: number;
  ranges: { number: number; leader: Maybe<string>; accounts: [string, number][] }[];
}

export interface Question {
  question: string;
  choices: string[];
  chosen: Maybe<number>;
  /** The right one, and why. */
  answer: Maybe<[number, string]>;
}

export interface Lesson {
  number: number;
  title: string;
  step: number;
  steps: number;
  text: string;
  ask: Maybe<Question>;
  next: Maybe<string>;
  rows: { name: string; hex: string; value: string }[];
  closer: string;
}

export interface Picture extends Scene {
  up: number;
  members: Member[];
  /** Nobody has pressed anything yet. */
  hint: boolean;
  /** A lesson asks a question, and the cluster is shown as it was at that moment. */
  held: boolean;
  late_ms: number;
  news: { ago: number; text: string; by_hand: string }[];
  clients: Clients;
  bank: Maybe<Bank>;
  lesson: Maybe<Lesson>;
  lessons: string[];
}
