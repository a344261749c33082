//! The instances that a prepared query picks: those of its own datacenter, and if there are none those of another.

use std::collections::BTreeMap;

use flotilla_keyspace::consul::Catalog;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use super::definition::{Definition, Wanted};
use super::instance::{Instance, Status};
use crate::catalogs::Catalogs;

/// Stands for the node of the member that answers.
const AGENT: &str = "_agent";

/// Where a query is executed, and for whom.
pub(crate) struct Run<'a> {
    pub(crate) catalogs: &'a dyn Catalogs,
    /// The one that has the query.
    pub(crate) datacenter: &'a str,
    /// The node of this member.
    pub(crate) node: &'a str,
    /// In place of the query's own `Near`; empty for that.
    pub(crate) near: &'a str,
}

/// What a query came to.
#[derive(Debug)]
pub(crate) struct Executed {
    pub(crate) instances: Vec<Instance>,
    /// Where they are; the last one that was tried if there are none.
    pub(crate) datacenter: String,
    /// Other datacenters that were tried.
    pub(crate) failovers: usize,
}

impl Run<'_> {
    pub(crate) fn execute(&self, query: &Definition, random: &mut StdRng) -> Executed {
        let wanted = &query.service;
        let mut executed = Executed {
            instances: self.pick(wanted, self.datacenter, random),
            datacenter: self.datacenter.to_owned(),
            failovers: 0,
        };
        let mut others = self.others(wanted).into_iter();
        while executed.instances.is_empty()
            && let Some(other) = others.next()
        {
            executed.instances = self.pick(wanted, &other, random);
            executed.datacenter = other;
            executed.failovers += 1;
        }
        executed
    }

    /// The datacenters to try after the own one, in order.
    fn others(&self, wanted: &Wanted) -> Vec<String> {
        let failover = &wanted.failover;
        let all = self.catalogs.datacenters();
        // They are equally near: members of all of them are the same.
        let is_other = |name: &&String| *name != self.datacenter;
        let mut others: Vec<String> = Vec::new();
        let nearest = all.iter().filter(is_other).take(failover.nearest_n);
        let targets = failover.targets.iter().map(|target| &target.datacenter);
        for name in nearest.chain(&failover.datacenters).chain(targets) {
            if *name != self.datacenter && all.contains(name) && !others.contains(name) {
                others.push(name.clone());
            }
        }
        others
    }

    fn pick(&self, wanted: &Wanted, datacenter: &str, random: &mut StdRng) -> Vec<Instance> {
        let Some(catalog) = self.catalogs.catalog(datacenter) else {
            return Vec::new();
        };
        let mut picked = pick(&catalog, wanted);
        let near = match (self.near, wanted.near.as_str()) {
            ("", near) | (near, _) if near != AGENT => near,
            _ => self.node,
        };
        if near.is_empty() {
            picked.shuffle(random);
        } else {
            picked.sort_by_key(|instance| !instance.node.name.eq_ignore_ascii_case(near));
        }
        picked
    }
}

fn pick(catalog: &Catalog, wanted: &Wanted) -> Vec<Instance> {
    let worst = if wanted.only_passing {
        Status::Passing
    } else {
        Status::Warning
    };
    let instances = catalog.instances_in_any_case(&wanted.service).into_iter();
    let tagged = instances.filter(|service| has_tags(&service.tags, &wanted.tags));
    let picked = tagged.filter_map(|service| Instance::of(catalog, service));
    let picked = picked.filter(|instance| {
        has_all(&instance.node.meta, &wanted.node_meta)
            && has_all(&instance.service.meta, &wanted.service_meta)
            && instance.status_but(&wanted.ignore_check_ids) <= worst
    });
    picked.collect()
}

fn has_tags(tags: &[String], wanted: &[String]) -> bool {
    let has = |wanted: &str| tags.iter().any(|tag| tag.eq_ignore_ascii_case(wanted));
    wanted.iter().all(|wanted| match wanted.strip_prefix('!') {
        Some(unwanted) => !has(unwanted),
        None => has(wanted),
    })
}

fn has_all(meta: &BTreeMap<String, String>, wanted: &BTreeMap<String, String>) -> bool {
    wanted
        .iter()
        .all(|(key, value)| meta.get(key) == Some(value))
}
