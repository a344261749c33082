//! Tasks that go on side by side, on whatever carries their caller on.

use std::future::{Future, poll_fn};
use std::task::Poll;

/// Waits until all have ended.
pub async fn together<F: Future>(tasks: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    let tasks = tasks.into_iter().map(|task| (Box::pin(task), None));
    let mut tasks: Vec<_> = tasks.collect();
    poll_fn(|context| {
        let mut is_over = true;
        for (task, output) in tasks.iter_mut().filter(|(_, output)| output.is_none()) {
            match task.as_mut().poll(context) {
                Poll::Ready(ended) => *output = Some(ended),
                Poll::Pending => is_over = false,
            }
        }
        match is_over {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    })
    .await;
    tasks.into_iter().filter_map(|(_, output)| output).collect()
}
