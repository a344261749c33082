//! The leader's rules for adoptions, on a range whose entries the test applies by hand.

use std::pin::{Pin, pin};
use std::sync::Mutex;
use std::task::{Context, Poll, Waker};

use multiraft::ranged::{
    Answer, Fate, Ground, Leader, MarkBudget, No, Operation, Outcome, Part, Question, Settled,
    Share, StateError, Taken, Told,
};

use super::*;

struct Manual {
    store: Arc<RangeStore>,
    queued: Mutex<Option<(BulkOp, Settled)>>,
}

impl Ground for Manual {
    type View = RangeView;

    fn term(&self) -> Term {
        TERM
    }

    fn leads(&self) -> bool {
        true
    }

    fn view(&self) -> Result<RangeView, StateError> {
        self.store.view()
    }

    async fn confirm(&self, _: Term) -> bool {
        true
    }

    async fn draw(&self) -> Option<Timestamp> {
        Some(Timestamp(1))
    }

    fn bounds(&self) -> Option<Span> {
        None
    }

    async fn ask(&self, _: Question) -> Option<Answer> {
        None
    }

    fn tell(&self, _: Question) {}

    async fn pause(&self, _: u32) -> bool {
        false
    }

    fn propose(&self, _: Term, command: Command, _: Settled) {
        panic!("{command:?}")
    }

    fn propose_adoption(&self, _: Term, command: Command, of: Adoption, settled: Settled) {
        *self.queued.lock().unwrap() = Some((adopt_op(of, command), settled));
    }

    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        Some(work())
    }
}

fn poll<T>(task: Pin<&mut impl Future<Output = T>>) -> Poll<T> {
    task.poll(&mut Context::from_waker(Waker::noop()))
}

#[test]
pub(super) fn adoption_is_a_write_of_its_interval_and_stays_refused() {
    let (mut range, (_, pieces)) = (begun(Arc::new(MemoryEngine::new())), committed());
    let leader = Leader::new(
        Manual {
            store: Arc::clone(&range.store),
            queued: Mutex::default(),
        },
        MarkBudget::new(1),
    );
    let adopt = |at| {
        let operations = [key(0), key(5)].map(Operation::Delete).into();
        let part = Part {
            at: Timestamp(at),
            anchor: key(0),
            share: Share::Whole,
            request: None,
            operations,
        };
        leader.take(
            part,
            Some(Adoption {
                id: Timestamp(1),
                keys: 6,
            }),
        )
    };
    let read = |at| leader.read(Timestamp(at), [Operation::Get(key(3))].into());
    for (piece, no) in pieces.into_iter().zip([No::Moved, No::Late]) {
        range.bulk(piece);
        assert_eq!(poll(pin!(adopt(10))), Poll::Ready(Taken::No(no)));
    }
    assert!(poll(pin!(read(21))).is_ready());
    assert_eq!(poll(pin!(adopt(20))), Poll::Ready(Taken::No(No::Late)));

    let (mut adopted, mut later) = (pin!(adopt(30)), pin!(read(31)));
    assert!(poll(adopted.as_mut()).is_pending() && poll(later.as_mut()).is_pending());
    let (entry, settled) = leader.ground().queued.lock().unwrap().take().unwrap();
    assert!(range.bulk(entry));
    settled(Fate::Applied);
    assert!(matches!(poll(adopted), Poll::Ready(Taken::Yes(Some(_)))));
    let has_value = |outcomes: &[Outcome]| matches!(outcomes, [Outcome::Found(found)] if found.pairs.len() == 1);
    assert!(matches!(poll(later), Poll::Ready(Told::Found(outcomes, _)) if has_value(&outcomes)));
    for _ in 0..3 {
        assert_eq!(poll(pin!(adopt(30))), Poll::Ready(Taken::Yes(None)));
        range.bulk(BulkOp::Fold(1));
    }
}

#[test]
fn replica_that_has_left_its_store_denies_no_key_and_no_part() {
    let (range, _) = committed();
    let (store, queued) = (Arc::clone(&range.store), Mutex::default());
    let leader = Leader::new(Manual { store, queued }, MarkBudget::new(1));
    let read = || {
        poll(pin!(
            leader.read(Timestamp(9), [Operation::Get(key(3))].into())
        ))
    };
    assert!(matches!(read(), Poll::Ready(Told::Found(..))));
    marks::clear(range.engine.as_ref(), FIRST_RANGE, FIRST_RANGE).unwrap();
    assert_eq!(read(), Poll::Ready(Told::Nothing));
    let (first, at) = (key(0), Timestamp(5));
    let asked = leader.answer(Question::Part { first, at });
    assert_eq!(poll(pin!(asked)), Poll::Ready(None));
}
