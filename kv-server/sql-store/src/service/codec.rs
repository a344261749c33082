//! The encoding of requests and responses between members.
//!
//! Numbers are big-endian, a list starts with its length as 4 bytes, and a variant with its tag as one byte. Members of different
//! versions exchange these bytes, so a change needs a new protocol level.

use std::sync::Arc;

use bytes::Buf;

use super::protocol::{Command, Message, NUMBERS_MAX, Request, Response};
use crate::error::StoreErrorKind as Kind;
use crate::extents::{Extent, Place, PlacedRequest};
use crate::messages::{Block, DatabaseId, LockRequest, Mode, Name, Notification, Scope, Wait};

/// The failures of the lock table, by their tags.
const FAILURES: [Kind; 4] = [
    Kind::Invalid,
    Kind::Deadlock,
    Kind::LockTaken,
    Kind::TooManyLocks,
];

struct Writer<'a>(&'a mut Vec<u8>);

impl Writer<'_> {
    fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.extend_from_slice(bytes);
        self
    }

    fn u8(&mut self, number: u8) -> &mut Self {
        self.bytes(&[number])
    }

    fn u32(&mut self, number: u32) -> &mut Self {
        self.bytes(&number.to_be_bytes())
    }

    fn u64(&mut self, number: u64) -> &mut Self {
        self.bytes(&number.to_be_bytes())
    }

    fn name(&mut self, name: Name) -> &mut Self {
        self.bytes(&name.to_be_bytes())
    }

    fn len(&mut self, len: usize) -> &mut Self {
        self.u32(u32::try_from(len).expect("lists have far lower limits"))
    }

    fn text(&mut self, text: &str) -> &mut Self {
        self.len(text.len()).bytes(text.as_bytes())
    }

    fn list<T>(
        &mut self,
        all: &[T],
        write: for<'w> fn(&'w mut Self, &T) -> &'w mut Self,
    ) -> &mut Self {
        all.iter().fold(self.len(all.len()), write)
    }

    fn lock(&mut self, (name, mode): &(Name, Mode)) -> &mut Self {
        self.name(*name).u8(*mode as u8)
    }

    /// The number of words without the trailing zeros, and those words.
    fn place(&mut self, Place(words): &Place) -> &mut Self {
        let count = words
            .iter()
            .rposition(|word| *word != 0)
            .map_or(0, |last| last + 1);
        words[..count]
            .iter()
            .fold(self.u8(count as u8), |out, word| out.u64(*word))
    }

    fn extent(&mut self, extent: &Extent) -> &mut Self {
        match extent {
            Extent::None => self.u8(0),
            Extent::Key(place) => self.u8(1).place(place),
            Extent::Interval(bounds) => self.u8(2).place(&bounds[0]).place(&bounds[1]),
        }
    }

    fn scope(&mut self, scope: Scope) -> &mut Self {
        match scope {
            Scope::Session => self.u8(0),
            Scope::Transaction(mark) => self.u8(1).u32(mark),
        }
    }

    fn notification(&mut self, one: &Notification) -> &mut Self {
        self.u64(one.database.0).u32(one.sender.cast_unsigned());
        self.text(&one.channel).text(&one.payload)
    }

    fn command(&mut self, (session, command): &(u64, Command)) -> &mut Self {
        self.u64(*session);
        match command {
            Command::Declare(grants) => self.u8(0).list(grants, |out, (name, mode, scope, _)| {
                out.lock(&(*name, *mode)).scope(*scope)
            }),
            Command::Declared => self.u8(1),
            Command::Lock { call, request } => {
                if let Some(barrier) = &request.barrier {
                    return self.u8(12).u64(*call).lock(barrier);
                }
                self.u8(2).u64(*call).list(&request.locks, Self::lock);
                self.scope(request.scope);
                match request.wait {
                    Wait::Queue => self.u8(0),
                    Wait::Never => self.u8(1),
                    Wait::Skip(count) => self.u8(2).u64(count as u64),
                };
                self.u8(request.is_advisory.into())
            }
            Command::Cancel => self.u8(3),
            Command::Unlock(locks, scope) => self.u8(4).list(locks, Self::lock).scope(*scope),
            Command::ReleaseSince(mark) => self.u8(5).u32(*mark),
            Command::Finish {
                call,
                notifications,
            } => match notifications {
                Some(all) => self.u8(6).u64(*call).u8(1).list(all, Self::notification),
                None => self.u8(6).u64(*call).u8(0),
            },
            Command::Close => self.u8(7),
            Command::NextNumber {
                call,
                counter,
                count,
            } => self
                .u8(8)
                .u64(*call)
                .name(*counter)
                .u8(u8::try_from(*count).unwrap_or(u8::MAX)),
            Command::SetCounter {
                call,
                counter,
                block,
            } => {
                self.u8(9).u64(*call).name(*counter);
                let Some(block) = block else {
                    return self.u8(0);
                };
                self.u8(1).u64(block.first.cast_unsigned());
                self.u64(block.step.cast_unsigned());
                self.u32(block.count).u64(block.term)
            }
            Command::Listen { call } => self.u8(10).u64(*call),
            Command::Unlisten => self.u8(11),
        }
    }

    fn message(&mut self, message: &Message) -> &mut Self {
        match message {
            Message::Granted(call, all) => self.u8(0).u64(*call).list(all, |out, at| out.u32(*at)),
            Message::Failed(call, kind) => {
                let tag = FAILURES.iter().position(|known| known == kind);
                self.u8(1).u64(*call).u8(tag.unwrap_or(0) as u8)
            }
            Message::Done(call) => self.u8(2).u64(*call),
            Message::Number(call, None) => self.u8(3).u64(*call).u8(0),
            Message::Number(call, Some(number)) => {
                self.u8(3).u64(*call).u8(1).u64(number.cast_unsigned())
            }
            Message::Notification(one) => self.u8(4).notification(one),
            Message::NotificationsLost => self.u8(5),
            Message::Numbers(call, first, count) => {
                self.u8(6).u64(*call).u64(first.cast_unsigned()).u32(*count)
            }
        }
    }
}

struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn u8(&mut self) -> Option<u8> {
        self.0.try_get_u8().ok()
    }

    fn u32(&mut self) -> Option<u32> {
        self.0.try_get_u32().ok()
    }

    fn u64(&mut self) -> Option<u64> {
        self.0.try_get_u64().ok()
    }

    fn i64(&mut self) -> Option<i64> {
        self.0.try_get_i64().ok()
    }

    fn name(&mut self) -> Option<Name> {
        self.0.try_get_u128().ok()
    }

    fn flag(&mut self) -> Option<bool> {
        self.u8().filter(|flag| *flag < 2).map(|flag| flag == 1)
    }

    fn text(&mut self) -> Option<String> {
        let len = self.u32()? as usize;
        String::from_utf8(self.0.split_off(..len)?.to_vec()).ok()
    }

    fn list<T>(&mut self, read: fn(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        (0..self.u32()?).map(|_| read(self)).collect()
    }

    fn option<T>(&mut self, read: fn(&mut Self) -> Option<T>) -> Option<Option<T>> {
        match self.flag()? {
            true => read(self).map(Some),
            false => Some(None),
        }
    }

    fn lock(&mut self) -> Option<(Name, Mode)> {
        Some((self.name()?, *Mode::ALL.get(usize::from(self.u8()?))?))
    }

    fn place(&mut self) -> Option<Place> {
        let mut words = [0; 5];
        for word in words.get_mut(..usize::from(self.u8()?))? {
            *word = self.u64()?;
        }
        Some(Place(words))
    }

    fn extent(&mut self) -> Option<Extent> {
        match self.u8()? {
            0 => Some(Extent::None),
            1 => self.place().map(Extent::Key),
            2 => {
                let bounds = [self.place()?, self.place()?];
                bounds.is_sorted().then(|| Extent::Interval(bounds.into()))
            }
            _ => None,
        }
    }

    fn scope(&mut self) -> Option<Scope> {
        let mark = self.option(Self::u32)?;
        Some(mark.map_or(Scope::Session, Scope::Transaction))
    }

    fn notification(&mut self) -> Option<Notification> {
        Some(Notification {
            database: DatabaseId(self.u64()?),
            sender: self.u32()?.cast_signed(),
            channel: self.text()?,
            payload: self.text()?,
        })
    }

    fn lock_request(&mut self) -> Option<LockRequest> {
        Some(LockRequest {
            locks: self.list(Self::lock)?,
            scope: self.scope()?,
            wait: match self.u8()? {
                0 => Wait::Queue,
                1 => Wait::Never,
                2 => Wait::Skip(usize::try_from(self.u64()?).unwrap_or(usize::MAX)),
                _ => return None,
            },
            is_advisory: self.flag()?,
        })
    }

    fn block(&mut self) -> Option<Block> {
        Some(Block {
            first: self.i64()?,
            step: self.i64()?,
            count: self.u32()?,
            term: self.u64()?,
        })
    }

    fn command(&mut self) -> Option<Command> {
        Some(match self.u8()? {
            0 => Command::Declare(self.list(|input| {
                let (name, mode) = input.lock()?;
                Some((name, mode, input.scope()?, Extent::None))
            })?),
            1 => Command::Declared,
            2 => Command::Lock {
                call: self.u64()?,
                request: Arc::new(self.lock_request()?.into()),
            },
            3 => Command::Cancel,
            4 => Command::Unlock(self.list(Self::lock)?, self.scope()?),
            5 => Command::ReleaseSince(self.u32()?),
            6 => Command::Finish {
                call: self.u64()?,
                notifications: self.option(|input| input.list(Self::notification))?,
            },
            7 => Command::Close,
            8 => Command::NextNumber {
                call: self.u64()?,
                counter: self.name()?,
                count: match self.u8()? {
                    u8::MAX => NUMBERS_MAX,
                    count => count.into(),
                },
            },
            9 => Command::SetCounter {
                call: self.u64()?,
                counter: self.name()?,
                block: self.option(Self::block)?,
            },
            10 => Command::Listen { call: self.u64()? },
            11 => Command::Unlisten,
            12 => {
                let (call, (name, mode)) = (self.u64()?, self.lock()?);
                let request = Arc::new(PlacedRequest::barrier(name, mode));
                Command::Lock { call, request }
            }
            _ => return None,
        })
    }

    fn message(&mut self) -> Option<Message> {
        Some(match self.u8()? {
            0 => Message::Granted(self.u64()?, self.list(Self::u32)?),
            1 => Message::Failed(self.u64()?, *FAILURES.get(usize::from(self.u8()?))?),
            2 => Message::Done(self.u64()?),
            3 => Message::Number(self.u64()?, self.option(Self::i64)?),
            4 => Message::Notification(self.notification()?),
            5 => Message::NotificationsLost,
            6 => Message::Numbers(self.u64()?, self.i64()?, self.u32()?),
            _ => return None,
        })
    }
}

impl Request {
    /// Appends its encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut out = Writer(out);
        out.u64(self.member).u64(self.epoch).u64(self.term);
        out.u64(self.received).u64(self.skipped);
        out.list(&self.commands, Writer::command);
        out.u32(self.timestamps).u32(self.schema_timestamps);
    }

    /// `None` for bytes that [`Self::encode`] does not write.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut input = Reader(bytes);
        let request = Self {
            member: input.u64()?,
            epoch: input.u64()?,
            term: input.u64()?,
            received: input.u64()?,
            skipped: input.u64()?,
            commands: input.list(|input| Some((input.u64()?, input.command()?)))?,
            timestamps: input.u32()?,
            schema_timestamps: input.u32()?,
        };
        input.0.is_empty().then_some(request)
    }

    /// The extents of its locks. They travel beside the encoding.
    pub fn encode_extents(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut out = Writer(&mut bytes);
        for (_, command) in &self.commands {
            match command {
                Command::Declare(grants) => grants
                    .iter()
                    .fold(&mut out, |out, grant| out.extent(&grant.3)),
                Command::Lock { request, .. } => out.list(&request.extents, Writer::extent),
                _ => continue,
            };
        }
        bytes
    }

    /// Adds the result of [`Self::encode_extents`] to a decoded request.
    pub fn with_extents(mut self, bytes: &[u8]) -> Option<Self> {
        let mut input = Reader(bytes);
        for (_, command) in &mut self.commands {
            match command {
                Command::Declare(grants) => {
                    for grant in grants {
                        grant.3 = input.extent()?;
                    }
                }
                Command::Lock { request, .. } => {
                    Arc::make_mut(request).extents = input.list(Reader::extent)?
                }
                _ => {}
            }
        }
        input.0.is_empty().then_some(self)
    }
}

impl Response {
    /// Appends its encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut out = Writer(out);
        out.u64(self.term).u8(self.has_epoch.into());
        out.u64(self.first).u64(self.stamp);
        out.u64(self.applied).u64(self.skipped);
        out.list(&self.messages, Writer::message);
    }

    /// `None` for bytes that [`Self::encode`] does not write.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut input = Reader(bytes);
        let response = Self {
            term: input.u64()?,
            has_epoch: input.flag()?,
            first: input.u64()?,
            stamp: input.u64()?,
            applied: input.u64()?,
            skipped: input.u64()?,
            messages: input.list(Reader::message)?,
        };
        input.0.is_empty().then_some(response)
    }
}
