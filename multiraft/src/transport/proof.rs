//! Authenticates the two ends of a connection, before its first hello.
//!
//! The call `Challenge` exchanges *claims*: who each side is, its public key, and a nonce. In the call `Prove` each side signs both claims
//! with its Ed25519 key, and with the [shared secret](super::Secret) if it has one. The claims name the member that the caller wants, so a
//! server at another member's address cannot forward them. This module only verifies; the [`StoreGate`](super::StoreGate) knows which key
//! belongs to which member.
//!
//! Later frames carry no tag, so only TLS protects against somebody who can intercept the connection.

use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use raft_log::{NodeId, StoreId};
use ring::rand::{SecureRandom, SystemRandom};
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::access::PeerAccess;
use super::hello::{Me, Refusal};
use super::pb::peer_client::PeerClient;
use super::{Shared, pb};

/// An Ed25519 key: a public one, or the seed of a private one.
pub type Key = [u8; 32];

const CALLER: &[u8] = b"flotilla peer caller";
const CALLEE: &[u8] = b"flotilla peer callee";
pub(super) const SECRET_NEEDED: &str =
    "the other side has not proved the same `encrypt` key; give all servers the same one";

/// The evidence that a connection has given about the member at its other end.
#[derive(Clone, Copy, Debug, Default)]
pub struct Evidence {
    /// The data directory that it claims to have. A called server of an older version names it only later.
    pub store: Option<StoreId>,
    /// The key that it has proved; none from an older version.
    pub key: Option<Key>,
    /// This member has reached it at its peer URL.
    pub is_dialled: bool,
    /// It has proved a peer certificate or the shared secret.
    pub has_credential: bool,
    /// It has not proved the shared secret that this member requires.
    pub lacks_secret: bool,
}

/// Why a member is not authenticated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Denial {
    /// It may be once this member has reached it at its peer URL.
    NotDialled,
    /// For this reason.
    Refused(String),
}

/// The verified claim of the other side.
#[derive(Clone, Debug)]
pub(super) struct Proof {
    claim: pb::Claim,
    has_secret: bool,
}

/// One side's credentials.
pub(super) struct Prover<'a> {
    access: &'a PeerAccess,
    me: Option<Me>,
    key: Option<Ed25519KeyPair>,
}

impl<'a> Prover<'a> {
    /// For a server that is no member, or does not act as one.
    pub(super) fn anonymous(access: &'a PeerAccess) -> Self {
        let (me, key) = (None, None);
        Self { access, me, key }
    }

    pub(super) fn member(shared: &'a Shared) -> Self {
        let seed = shared.gate.private_key();
        Self {
            access: &shared.access,
            me: Some(shared.me),
            key: seed.and_then(|seed| Ed25519KeyPair::from_seed_unchecked(&seed).ok()),
        }
    }

    fn claim(&self, to: u64) -> Result<pb::Claim, Status> {
        let mut nonce = vec![0; 32];
        (SystemRandom::new().fill(&mut nonce))
            .map_err(|_| Status::internal("the system provides no random numbers"))?;
        let key = self.key.as_ref().map(|key| key.public_key().as_ref());
        Ok(pb::Claim {
            cluster: self.me.map_or(0, |me| me.cluster),
            member: self.me.map_or(0, |me| me.member.0),
            store: self.me.map_or(0, |me| me.store.0),
            to,
            key: Bytes::copy_from_slice(key.unwrap_or_default()),
            nonce: nonce.into(),
        })
    }

    fn sign(&self, message: &[u8]) -> pb::Signatures {
        let by_key = (self.key.as_ref()).map(|key| key.sign(message).as_ref().to_vec());
        let by_secret = (self.access.secret.as_ref()).map(|secret| secret.sign(message));
        pb::Signatures {
            by_key: by_key.unwrap_or_default().into(),
            by_secret: by_secret.unwrap_or_default().into(),
        }
    }

    fn verify(
        &self,
        claim: pb::Claim,
        message: &[u8],
        signatures: &pb::Signatures,
    ) -> Result<Proof, &'static str> {
        let key = UnparsedPublicKey::new(&ED25519, &claim.key);
        if !claim.key.is_empty() && key.verify(message, &signatures.by_key).is_err() {
            return Err("the other side's signature does not match its key");
        }
        let secret = self.access.secret.as_ref();
        let has_secret =
            secret.is_some_and(|secret| secret.verifies(message, &signatures.by_secret));
        match has_secret || !self.access.requires_secret() {
            true => Ok(Proof { claim, has_secret }),
            false => Err(SECRET_NEEDED),
        }
    }

    /// Runs the caller's side. Returns `None` if the server's version lacks these calls.
    pub(super) async fn call(
        &self,
        client: &mut PeerClient<Channel>,
        to: NodeId,
    ) -> Result<Option<Proof>, Status> {
        let mine = self.claim(to.0)?;
        let theirs = match client.challenge(mine.clone()).await {
            Err(status) if status.code() == Code::Unimplemented => return Ok(None),
            response => response?.into_inner(),
        };
        let signed = self.sign(&transcript(CALLER, [&mine, &theirs]));
        let signatures = client.prove(signed).await?.into_inner();
        let message = transcript(CALLEE, [&mine, &theirs]);
        let proof = self.verify(theirs, &message, &signatures);
        proof.map(Some).map_err(Status::unauthenticated)
    }
}

/// The message that one side signs. The caller's claim comes first.
fn transcript(side: &[u8], claims: [&pb::Claim; 2]) -> Vec<u8> {
    let mut message = side.to_vec();
    for claim in claims {
        let lengths = [&claim.key, &claim.nonce].map(|bytes| bytes.len() as u64);
        let numbers = [claim.cluster, claim.member, claim.store, claim.to];
        message.extend(numbers.iter().chain(&lengths).flat_map(|n| n.to_be_bytes()));
        message.extend(claim.key.iter().chain(&claim.nonce));
    }
    message
}

/// The server's side, for one connection.
#[derive(Debug, Default)]
pub(super) struct Session(Mutex<Step>);

#[derive(Debug, Default)]
enum Step {
    #[default]
    New,
    /// The caller's claim, and the server's.
    Challenged(pb::Claim, pb::Claim),
    Proved(Proof),
}

impl Session {
    fn lock(&self) -> MutexGuard<'_, Step> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn challenge(
        &self,
        me: &Prover<'_>,
        theirs: pb::Claim,
    ) -> Result<pb::Claim, Status> {
        if theirs.key.len().max(theirs.nonce.len()) > size_of::<Key>() {
            return Err(Status::invalid_argument("the key or the nonce is too long"));
        }
        let mine = me.claim(theirs.member)?;
        *self.lock() = Step::Challenged(theirs, mine.clone());
        Ok(mine)
    }

    pub(super) fn prove(
        &self,
        me: &Prover<'_>,
        signatures: &pb::Signatures,
    ) -> Result<pb::Signatures, Status> {
        let mut step = self.lock();
        let Step::Challenged(theirs, mine) = std::mem::take(&mut *step) else {
            return Err(Status::failed_precondition("there was no challenge"));
        };
        let [of_caller, own] = [CALLER, CALLEE].map(|side| transcript(side, [&theirs, &mine]));
        let proof = me.verify(theirs, &of_caller, signatures);
        *step = Step::Proved(proof.map_err(Status::failed_precondition)?);
        Ok(me.sign(&own))
    }

    /// The member that the caller has claimed to be, until it proves that; 0 for none.
    pub(super) fn claimed(&self) -> NodeId {
        match &*self.lock() {
            Step::Challenged(theirs, _) => NodeId(theirs.member),
            Step::New | Step::Proved(_) => NodeId(0),
        }
    }

    pub(super) fn proof(&self) -> Option<Proof> {
        match &*self.lock() {
            Step::Proved(proof) => Some(proof.clone()),
            Step::New | Step::Challenged(..) => None,
        }
    }
}

/// Whether a connection lacks a secret that `access` requires.
pub(super) fn lacks_secret(access: &PeerAccess, proof: Option<&Proof>) -> bool {
    access.requires_secret() && !proof.is_some_and(|proof| proof.has_secret)
}

impl Shared {
    /// The evidence of a connection. `store` counts if it has made no claim.
    pub(super) fn evidence(&self, proof: Option<&Proof>, store: Option<StoreId>) -> Evidence {
        Evidence {
            store: proof.map(|proof| StoreId(proof.claim.store)).or(store),
            key: proof.and_then(|proof| proof.claim.key[..].try_into().ok()),
            is_dialled: false,
            has_credential: proof.is_some_and(|proof| proof.has_secret),
            lacks_secret: lacks_secret(&self.access, proof),
        }
    }

    /// Authenticates the caller that has sent `hello`. That is another member than the hello's if it relays a snapshot.
    pub(super) fn authenticate_caller(
        &self,
        proof: Option<&Proof>,
        evidence: &Evidence,
        hello: &pb::Hello,
    ) -> Result<(), Refusal> {
        let claim = proof.map(|proof| &proof.claim);
        let member = NodeId(claim.map_or(hello.member, |claim| claim.member));
        let is_for_me =
            claim.is_none_or(|claim| (claim.cluster, claim.to) == (hello.cluster, hello.to));
        let peer = self.links.get(member).filter(|_| is_for_me);
        let peer = peer.ok_or_else(|| "the connection was authenticated for others".to_owned())?;
        let denial = self.gate.authenticate(member, evidence);
        denial.map_err(|denial| match denial {
            Denial::Refused(reason) => Refusal::Other(reason),
            Denial::NotDialled => {
                peer.heard.notify_one();
                Refusal::Unknown(format!(
                    "access control is on, so member {:x} must first be reached at its peer URL, or present a peer certificate",
                    member.0
                ))
            }
        })
    }

    /// Authenticates the server that this member has reached at the URL of `to`.
    pub(super) fn authenticate_callee(
        &self,
        to: NodeId,
        proof: Option<&Proof>,
    ) -> Result<(), String> {
        if let Some(Proof { claim, .. }) = proof
            && (claim.cluster, claim.member) != (self.me.cluster, to.0)
        {
            return Err(format!(
                "member {:x} of cluster {:x} responded at the address of member {:x}: peer URLs are mixed up",
                claim.member, claim.cluster, to.0
            ));
        }
        let evidence = Evidence {
            is_dialled: true,
            ..self.evidence(proof, None)
        };
        match self.gate.authenticate(to, &evidence) {
            Ok(()) => Ok(()),
            Err(Denial::Refused(reason)) => Err(reason),
            Err(Denial::NotDialled) => Err("it is not authenticated".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Secret;
    use super::*;

    fn access(secret: &str) -> PeerAccess {
        PeerAccess {
            secret: Some(Secret::new(secret.as_bytes())),
            ..PeerAccess::default()
        }
    }

    fn prover(access: &PeerAccess, seed: u8) -> Prover<'_> {
        Prover {
            key: Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).ok(),
            ..Prover::anonymous(access)
        }
    }

    #[test]
    fn proof_holds_only_for_its_own_challenge_side_key_and_secret() {
        let (right, wrong) = (access("right"), access("wrong"));
        let (server, caller) = (prover(&right, 1), prover(&right, 2));
        type Sign<'a> = &'a dyn Fn(&pb::Claim, &pb::Claim) -> pb::Signatures;
        let accepts = |sign: Sign<'_>| {
            let (session, mine) = (Session::default(), caller.claim(7).unwrap());
            let theirs = session.challenge(&server, mine.clone()).unwrap();
            let is_accepted = session.prove(&server, &sign(&mine, &theirs)).is_ok();
            assert_eq!(session.proof().is_some(), is_accepted);
            is_accepted
        };
        let by = |who: &Prover<'_>, side, mine: &pb::Claim, theirs: &pb::Claim| {
            who.sign(&transcript(side, [mine, theirs]))
        };
        assert!(accepts(&|mine, theirs| by(&caller, CALLER, mine, theirs)));
        assert!(!accepts(&|mine, theirs| by(&caller, CALLEE, mine, theirs)));
        for other in [prover(&right, 3), prover(&wrong, 2)] {
            assert!(!accepts(&|mine, theirs| by(&other, CALLER, mine, theirs)));
        }
        let earlier = server.claim(0).unwrap();
        assert!(!accepts(&|mine, _| by(&caller, CALLER, mine, &earlier)));
        assert!(!accepts(&|mine, theirs| {
            let elsewhere = pb::Claim {
                to: 8,
                ..mine.clone()
            };
            by(&caller, CALLER, &elsewhere, theirs)
        }));
        assert!(!accepts(&|_, _| pb::Signatures::default()));
    }
}
