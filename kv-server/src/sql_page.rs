//! The routes from which the web page reads SQL tables with their ranges, and the slowest statements. Both need root, or without
//! authentication a local client or a certificate.
//!
//! The tables come from a read-only session in each database that exists, so looking creates nothing.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::header::CACHE_CONTROL;
use axum::http::request::Parts;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use flotilla_postgres::Server;
use flotilla_sql::{Access, Client, Column, Engine, Notice, Startup};
use flotilla_sql_store::{DatabaseId, Pending};
use flotilla_sql_types::{self as types, Context, Error};
use serde_json::{Map, Value, json};
use tokio::time::{Instant, timeout_at};
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use flotilla_etcd::ApiError;
use flotilla_etcd::api::EtcdApi;
use flotilla_etcd::server::access_of;

pub(crate) type Api = Arc<EtcdApi>;

/// Rows of each database: one for each range of each table.
const ROWS_MAX: usize = 500;
/// The time for all databases together.
const WAIT_MAX: Duration = Duration::from_secs(10);
const LATE: &str = "the cluster did not respond in time";

pub(crate) fn routes(engine: Engine, server: Arc<Server>) -> Router<Api> {
    let tables = move |State(api): State<Api>, request: Request| async move {
        for_root(&api, request.into_parts().0, databases(&engine)).await
    };
    let statements = move |State(api): State<Api>, request: Request| async move {
        for_root(&api, request.into_parts().0, async {
            Ok(statements(&server))
        })
        .await
    };
    Router::new()
        .route("/v1/sql/tables", get(tables))
        .route("/v1/sql/statements", get(statements))
}

/// Awaits `content` only if the caller is root. Errors have the form of the JSON gateway's.
async fn for_root(
    api: &Api,
    head: Parts,
    content: impl Future<Output = Result<Value, Status>>,
) -> Response {
    let metadata = MetadataMap::from_headers(head.headers);
    let caller = tonic::Request::from_parts(metadata, head.extensions, ());
    let content = async {
        let access = access_of(api, &caller).await?;
        access.databases().map_err(|error| match error {
            flotilla_keyspace::Error::Refused(text) => Status::permission_denied(text),
            error => ApiError::from(error).into(),
        })?;
        content.await
    };
    let (status, body) = match content.await {
        Ok(body) => (StatusCode::OK, body),
        Err(error) => {
            let status = match error.code() {
                Code::PermissionDenied => StatusCode::FORBIDDEN,
                Code::Unauthenticated | Code::InvalidArgument => StatusCode::UNAUTHORIZED,
                _ => StatusCode::SERVICE_UNAVAILABLE,
            };
            (status, json!({ "message": error.message() }))
        }
    };
    (status, [(CACHE_CONTROL, "no-store")], Json(body)).into_response()
}

fn statements(server: &Server) -> Value {
    let all = server.slow_statements().into_iter().map(|one| {
        let (at, took_ms) = (one.end_us as f64 / 1e6, one.took.as_micros() as f64 / 1e3);
        json!({ "at": at, "took_ms": took_ms, "database": one.database, "text": one.text })
    });
    json!({ "statements": Value::from_iter(all) })
}

async fn databases(engine: &Engine) -> Result<Value, Status> {
    let deadline = Instant::now() + WAIT_MAX;
    let names = timeout_at(deadline, engine.store().databases()).await;
    let names = names.map_err(|_| Status::unavailable(LATE))?;
    let mut all = Vec::new();
    for (name, id) in names.map_err(|error| Status::unavailable(error.to_string()))? {
        let described = timeout_at(deadline, database(engine, &name, id)).await;
        all.push(match described {
            Ok(Ok(described)) => described,
            Ok(Err(error)) => json!({ "name": name, "error": error.message }),
            Err(_) => json!({ "name": name, "error": LATE }),
        });
    }
    Ok(json!({ "databases": all }))
}

/// The ranges of a database's tables, and the text of each range's first key, by that key in base64.
async fn database(engine: &Engine, name: &str, id: DatabaseId) -> types::Result<Value> {
    // One row more than `ROWS_MAX` shows that the list is incomplete.
    let limit = ROWS_MAX + 1;
    let tables = format!(
        "SELECT t.nspname AS schema, t.relname AS table, t.rows, t.columns, t.key, r.*
         FROM (SELECT c.oid, nspname, relname, nullif(reltuples, -1)::int8 AS rows,
                   (SELECT string_agg(attname || ' ' || format_type(atttypid, atttypmod), ', ' ORDER BY attnum) FROM pg_attribute
                    WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped) AS columns,
                   (SELECT string_agg(pg_get_indexdef(indexrelid, k, true), ', ' ORDER BY k) FROM pg_index, generate_series(1, indnkeyatts) k
                    WHERE indrelid = c.oid AND indisprimary) AS key
               FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
               WHERE relkind IN ('r', 'm') AND relpersistence <> 't' AND nspname NOT IN ('pg_catalog', 'information_schema')
               ORDER BY nspname, relname LIMIT {limit}) t, LATERAL flotilla_ranges(t.oid) r
         LIMIT {limit}"
    );
    let starts = engine.store().ranges(id).await;
    let starts = starts.map_err(|error| Error::internal(error.to_string()))?;
    let starts = Vec::from_iter(starts.iter().map(|range| STANDARD.encode(&range.start)));
    let bounds = format!(
        "SELECT key, flotilla_key(decode(key, 'base64')) AS text FROM unnest(string_to_array('{}', ' ')) key",
        starts.join(" ")
    );
    let startup = Startup {
        user: "root",
        database: name,
        process_id: 0,
        access: Access::Read,
        // No function or table of a user may replace a built-in one.
        settings: &[("search_path".to_owned(), "pg_catalog".to_owned())],
    };
    let mut session = engine.connect(startup).await?;
    let (mut ranges, mut keys) = (Rows::default(), Rows::default());
    session.simple(&tables, &mut ranges).await?;
    session.simple(&bounds, &mut keys).await?;
    let more = ranges.0.len() > ROWS_MAX;
    ranges.0.truncate(ROWS_MAX);
    let texts = keys
        .0
        .iter()
        .filter_map(|row| Some((row["key"].as_str()?, row.get("text")?.clone())));
    Ok(json!({ "name": name, "ranges": ranges.0, "more": more, "bounds": Value::from_iter(texts) }))
}

/// Collects rows as objects of texts, without their nulls.
#[derive(Default)]
struct Rows(Vec<Value>);

impl Client for Rows {
    fn row(
        &mut self,
        columns: &[Column],
        values: &[types::Value],
        context: &Context,
    ) -> types::Result<()> {
        let mut row = Map::new();
        for (column, value) in columns.iter().zip(values) {
            if !matches!(value, types::Value::Null) {
                row.insert(
                    column.name.clone(),
                    types::to_text(column.ty, value, context).into(),
                );
            }
        }
        self.0.push(row.into());
        Ok(())
    }

    fn columns(&mut self, _: &[Column]) {}

    fn complete(&mut self, _: &str) {}

    fn notice(&mut self, _: &Notice) {}

    fn is_full(&self) -> bool {
        false
    }

    fn flush(&mut self) -> Pending<'_, types::Result<()>> {
        Box::pin(async { Ok(()) })
    }

    fn start_copy_in(&mut self, _: bool, _: usize) -> types::Result<()> {
        Err(Error::unsupported("COPY"))
    }

    fn read_copy(&mut self) -> Pending<'_, types::Result<Option<Bytes>>> {
        Box::pin(async { Ok(None) })
    }

    fn start_copy_out(&mut self, _: bool, _: usize) -> types::Result<()> {
        Err(Error::unsupported("COPY"))
    }

    fn write_copy(&mut self, _: &[u8]) {}

    fn end_copy_out(&mut self) {}
}
