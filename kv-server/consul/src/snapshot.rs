//! `/v1/snapshot`: the whole state of a datacenter as an archive, and back.
//!
//! An archive has the state as of one moment. One that is to be restored is first on disk as a whole, and verified. Then its rows are
//! written beside those that are in force, and take their place in one entry.

use std::sync::Arc;

use bytes::Bytes;
use flotilla_keyspace::consul::{Op, RestoreOperation, RestoreStep as Step, Subject, Why};
use http_body_util::BodyExt;

use crate::answer::{Answer, Failure, Outcome};
use crate::archive::file;
use crate::ask::{Asked, Read};
use crate::permission::{Access, Resource};
use crate::refusal;
use crate::request::Call;
use crate::route::{Route, get, put};
use crate::server::Datacenter;

pub(crate) fn routes() -> Vec<Route> {
    vec![get("/v1/snapshot", save), put("/v1/snapshot", restore)]
}

async fn save(call: Call) -> Outcome {
    // It has the secrets of all tokens.
    call.caller.check(Resource::Acl, "", Access::Write)?;
    call.ask_now(Subject::Tree(Bytes::new()), Saved).await
}

struct Saved;

impl Read for Saved {
    async fn read(&self, asked: Asked<'_>) -> Outcome {
        let keyspace = &asked.datacenter.keyspace;
        let (archive, term) = (keyspace.archive()?, keyspace.term());
        let index = archive.index();
        let archives = &asked.server.archives;
        let cluster = Arc::clone(&asked.server.cluster);
        let name = asked.datacenter.name.clone();
        let is_sound = keyspace.check_sound().is_ok();
        let parts = archives
            .begin(move |parts| {
                file::write(|out| archive.write(out), index, term, &mut *parts)?;
                if is_sound && parts.are_all_taken()? {
                    cluster.datacenter_backup_read(&name);
                }
                Ok(())
            })
            .await?;
        let stream = Answer::stream("application/x-gzip", parts.boxed_unsync());
        Ok(stream.with_index(index))
    }
}

async fn restore(mut call: Call) -> Outcome {
    call.caller.check(Resource::Acl, "", Access::Write)?;
    let archives = &call.server.archives;
    let upload = archives
        .spool(&mut call.body, |file| file::verify(file))
        .await?;
    let id = crate::uuid::draw()?;
    let step = |step| RestoreOperation {
        id: id.clone(),
        step: Some(step),
    };
    let datacenter = &call.datacenter;
    let index = upload.meta.index;
    take(datacenter, step(Step::Begin(index))).await?;
    let mut chunks = upload.chunks()?;
    while let Some(chunk) = chunks.recv().await {
        let chunk = chunk.map_err(|error| {
            Failure::internal(format!("cannot continue reading the archive: {error}"))
        })?;
        take(datacenter, step(Step::Rows(chunk))).await?;
    }
    take(datacenter, step(Step::Finish(true))).await?;
    // The client need not wait for that.
    tokio::spawn(sweep(Arc::clone(datacenter)));
    tracing::info!(datacenter = datacenter.name, "an archive was restored");
    Ok(Answer::nothing())
}

/// Removes the rows of the former state, some by each entry. What a failure leaves is removed after the next restore.
async fn sweep(datacenter: Arc<Datacenter>) {
    let operation = || RestoreOperation {
        id: String::new(),
        step: Some(Step::Sweep(true)),
    };
    loop {
        match datacenter.commit([Op::Restore(operation())]).await {
            Ok(Ok(_)) => {}
            Ok(Err(refusals)) if refusals.iter().all(|refusal| refusal.why == Why::Missing) => {
                return;
            }
            ended => {
                return tracing::warn!(?ended, "cannot remove the rows of a replaced state yet");
            }
        }
    }
}

async fn take(datacenter: &Datacenter, operation: RestoreOperation) -> Result<(), Failure> {
    let taken = datacenter.commit([Op::Restore(operation)]).await?;
    taken
        .map(drop)
        .map_err(|refusals| refusal::failure(&refusals))
}
