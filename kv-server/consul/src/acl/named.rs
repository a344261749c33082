//! Policies and roles both have a name beside the id, and routes that create, read, change, list and delete them.

use flotilla_keyspace::consul::Kind;
use http::Method;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::record::check_name;
use super::store::{self, Store, Stored};
use super::{Shown, begin, changed_meanwhile, tokens, write, written};
use crate::answer::{Answer, Failure, Outcome};
use crate::json;
use crate::permission::Access;
use crate::request::Call;
use crate::route::{Route, get, put, route};
use crate::uuid;

/// Bytes of a body.
const BODY_MAX: usize = 1 << 20;

/// A policy or a role.
pub(super) trait Named:
    Clone + Serialize + DeserializeOwned + Send + Sync + 'static
{
    const KIND: Kind;
    /// The word for it in texts.
    const TITLE: &'static str;

    fn name(&self) -> &str;

    /// Those that are always there, and stay as they are.
    fn built_in() -> Vec<Stored<Self>>;

    /// The body of a request that makes or changes one.
    fn read(body: &[u8]) -> Result<Self, Failure>;

    /// Refuses what cannot hold, and finds what it refers to.
    fn check(&mut self, store: Store<'_>) -> Result<(), Failure>;

    /// Names what it refers to, for an answer.
    fn name_links(&mut self, store: Store<'_>) -> Result<(), Failure>;

    /// Whether it refers to a policy.
    fn has_policy(&self, id: &str) -> bool;

    /// As lists have it.
    fn brief(&self) -> Self;

    /// Converts a record that an earlier release stored in another form.
    fn decode(&mut self) {}
}

/// The routes by the paths of one without its id, by its id, by its name, and of all.
pub(super) fn routes<T: Named>([new, by_id, by_name, all]: [&'static str; 4]) -> Vec<Route> {
    vec![
        put(new, create::<T>),
        get(by_id, read::<T>),
        get(by_name, read_by_name::<T>),
        put(by_id, update::<T>),
        route(Method::DELETE, by_id, delete::<T>),
        get(all, list::<T>),
    ]
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Sent {
    #[serde(rename = "ID")]
    id: String,
}

/// The record that a client sends, and the id in it.
async fn receive<T: Named>(call: &mut Call) -> Result<(String, T), Failure> {
    let body = call.body(BODY_MAX).await?;
    let Sent { id } = json::read(&body)?;
    let mut record = T::read(&body)?;
    check_name(T::TITLE, record.name())?;
    call.datacenter.fresh().await?;
    record.check(Store(&call.datacenter.keyspace.catalog()))?;
    Ok((id, record))
}

/// The id in a path, of a record that clients may change.
fn changeable<T: Named>(call: &Call) -> Result<String, Failure> {
    let id = call.name_or("Missing ID")?;
    if T::built_in().iter().any(|own| own.id == id) {
        let text = format!("{} {id:?} is built in and cannot be changed", T::TITLE);
        return Err(Failure::bad(text));
    }
    Ok(id.to_owned())
}

async fn create<T: Named>(mut call: Call) -> Outcome {
    begin(&mut call, Access::Write)?;
    let (id, record) = receive::<T>(&mut call).await?;
    if !id.is_empty() {
        let text = format!("Cannot specify the ID when creating a new {}", T::TITLE);
        return Err(Failure::bad(text));
    }
    save(&call, Stored::new(uuid::draw()?, record), None).await
}

async fn update<T: Named>(mut call: Call) -> Outcome {
    begin(&mut call, Access::Write)?;
    let id = changeable::<T>(&call)?;
    let (other, record) = receive::<T>(&mut call).await?;
    if !other.is_empty() && other != id {
        let text = format!("{} ID in URL and payload do not match", T::TITLE);
        return Err(Failure::bad(text));
    }
    let present = Store(&call.datacenter.keyspace.catalog()).named::<T>(&id)?;
    let unknown = || Failure::missing(format!("No such {} {id:?}", T::TITLE));
    let mut stored = present.ok_or_else(unknown)?;
    let before = std::mem::replace(&mut stored.record, record);
    save(&call, stored, Some(before.name())).await
}

async fn save<T: Named>(call: &Call, stored: Stored<T>, before: Option<&str>) -> Outcome {
    let (title, name) = (T::TITLE, stored.record.name());
    let taken = format!("Invalid {title}: A {title} with Name {name:?} already exists");
    let taken = Failure::bad(taken);
    let owner = Store(&call.datacenter.keyspace.catalog()).id_of::<T>(name);
    if owner.is_some_and(|owner| owner != stored.id) {
        return Err(taken);
    }
    let operations = store::set_named(&stored, before);
    let rows = write(call, operations, &[changed_meanwhile(), taken]).await?;
    let catalog = call.datacenter.keyspace.catalog();
    answer(Store(&catalog), written(stored, &rows))
}

async fn delete<T: Named>(mut call: Call) -> Outcome {
    begin(&mut call, Access::Write)?;
    let id = changeable::<T>(&call)?;
    call.datacenter.fresh().await?;
    let stored = Store(&call.datacenter.keyspace.catalog()).named::<T>(&id)?;
    if let Some(stored) = stored {
        write(&call, store::remove_named(&stored), &[]).await?;
    }
    Ok(Answer::yes(true))
}

async fn read<T: Named>(call: Call) -> Outcome {
    let id = call.name_or("Missing ID")?.to_owned();
    tokens::check_uuid(&format!("{} ID", T::TITLE), &id)?;
    find::<T>(call, move |_| Some(id.clone())).await
}

async fn read_by_name<T: Named>(call: Call) -> Outcome {
    let name = call.name_or("Missing Name")?.to_owned();
    find::<T>(call, move |store| store.id_of::<T>(&name)).await
}

async fn find<T: Named>(
    call: Call,
    id: impl Fn(Store<'_>) -> Option<String> + Send + Sync + 'static,
) -> Outcome {
    super::read(call, T::KIND, move |view| {
        let store = Store(view.catalog);
        let stored = match id(store) {
            Some(id) => store.named::<T>(&id)?,
            None => None,
        };
        stored.map_or_else(|| Ok(Answer::missing()), |stored| answer(store, stored))
    })
    .await
}

fn answer<T: Named>(store: Store<'_>, mut stored: Stored<T>) -> Outcome {
    stored.record.name_links(store)?;
    Ok(Answer::json(&Shown::whole(&stored)))
}

async fn list<T: Named>(call: Call) -> Outcome {
    let policy = call.parameters.get("policy").unwrap_or_default();
    let policy = policy.into_owned();
    super::read(call, T::KIND, move |view| {
        let store = Store(view.catalog);
        let mut all = store.all_named::<T>()?;
        all.retain(|stored| policy.is_empty() || stored.record.has_policy(&policy));
        for stored in &mut all {
            stored.record.name_links(store)?;
        }
        let brief = |stored: &Stored<T>| Stored {
            record: stored.record.brief(),
            ..stored.clone()
        };
        let shown: Vec<_> = all.iter().map(brief).collect();
        // The hash is that of the whole record.
        let shown = shown.iter().zip(&all);
        let shown = shown.map(|(brief, whole)| Shown::of(brief, &whole.record));
        Ok(Answer::json(&shown.collect::<Vec<_>>()))
    })
    .await
}
