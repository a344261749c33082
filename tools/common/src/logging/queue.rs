//! A bounded queue of log lines, and the thread that writes them. When the queue is full, new lines are dropped and counted.
//!
//! The thread lives as long as the process: it may be blocked in a write that nothing can interrupt.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// Bytes of the lines that wait to be written.
const QUEUED_BYTES_MAX: usize = 4 << 20;
/// How long [`Queue::drain`] waits for the output.
const DRAIN_MAX: Duration = Duration::from_secs(5);

/// See the module.
#[derive(Default)]
pub(super) struct Queue {
    state: Mutex<State>,
    filled: Condvar,
    drained: Condvar,
}

#[derive(Default)]
struct State {
    lines: VecDeque<Vec<u8>>,
    /// The sum of the lengths of `lines`.
    bytes: usize,
    /// Lines that were lost since the last report.
    dropped: u64,
    /// When the write that is in flight began.
    writing_since: Option<Instant>,
}

impl Queue {
    /// Starts the thread. It calls `on_dropped` with the number of lost lines once the output accepts lines again.
    pub(super) fn start(
        output: Box<dyn Write + Send>,
        on_dropped: Box<dyn Fn(u64) + Send>,
    ) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self::default());
        let own = Arc::clone(&queue);
        let thread = thread::Builder::new().name("flotilla-output".to_owned());
        thread.spawn(move || own.run(output, &*on_dropped))?;
        Ok(queue)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues a line, or drops it. Never waits for the output.
    pub(super) fn push(&self, line: &[u8]) {
        let mut state = self.lock();
        if state.bytes >= QUEUED_BYTES_MAX {
            state.dropped += 1;
            return;
        }
        state.bytes += line.len();
        state.lines.push_back(line.to_vec());
        self.filled.notify_one();
    }

    /// Waits until the queue is empty. The time that the output has already stalled counts towards the limit.
    pub(super) fn drain(&self) {
        let state = self.lock();
        let stalled = state.writing_since.map(|since| since.elapsed());
        let left = DRAIN_MAX.saturating_sub(stalled.unwrap_or_default());
        let is_busy = |state: &mut State| !state.lines.is_empty() || state.writing_since.is_some();
        drop(self.drained.wait_timeout_while(state, left, is_busy));
    }

    fn run(&self, mut output: Box<dyn Write + Send>, on_dropped: &dyn Fn(u64)) {
        loop {
            let line = self.next();
            let written = output.write_all(&line).and_then(|()| output.flush());
            let mut state = self.lock();
            if written.is_err() {
                state.dropped += 1;
            } else if state.dropped > 0 && state.bytes < QUEUED_BYTES_MAX / 2 {
                let dropped = std::mem::take(&mut state.dropped);
                // The report is itself a line.
                drop(state);
                on_dropped(dropped);
            }
        }
    }

    fn next(&self) -> Vec<u8> {
        let mut state = self.lock();
        state.writing_since = None;
        loop {
            if let Some(line) = state.lines.pop_front() {
                state.bytes -= line.len();
                state.writing_since = Some(Instant::now());
                return line;
            }
            self.drained.notify_all();
            let woken = self.filled.wait(state);
            state = woken.unwrap_or_else(PoisonError::into_inner);
        }
    }
}

/// The subscriber writes each line with one call.
impl Write for &Queue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn stalled_output_drops_lines_and_reports_each_of_them() {
        let (reader, writer) = io::pipe().unwrap();
        let (report, reports) = mpsc::channel();
        let on_dropped = Box::new(move |lines| report.send(lines).unwrap());
        let queue = Queue::start(Box::new(writer), on_dropped).unwrap();
        let sent = 2 * QUEUED_BYTES_MAX / 4_096;
        for number in 0..sent {
            queue.push(format!("{number:4095}\n").as_bytes());
        }
        assert!(queue.lock().bytes <= QUEUED_BYTES_MAX);
        let dropped = queue.lock().dropped;
        let kept = sent - usize::try_from(dropped).unwrap();
        let lines = BufReader::new(reader).lines().take(kept);
        let numbers = lines.map(|line| line.unwrap().trim().parse().unwrap());
        let numbers: Vec<usize> = numbers.collect();
        assert!(numbers.is_sorted() && numbers[0] == 0);
        assert_eq!(reports.recv(), Ok(dropped));
    }
}
