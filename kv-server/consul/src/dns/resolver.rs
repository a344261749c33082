//! Finds what a name asks for in the catalogs.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use flotilla_keyspace::consul::Catalog;
use hickory_proto::op::Query;
use hickory_proto::rr::rdata::{CNAME, SOA};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use super::question::{Asked, Thing};
use super::records::Records;
use super::{Catalogs, Options};
use crate::duration;
use crate::permission::{Access, Resource};
use crate::query::{Cache, Instance, Run, Status};
use crate::server::Consul;

/// The service that each member registers for itself.
const SERVERS: &str = "consul";
/// CNAME records that the resolver follows for one name at most.
const ALIASES_MAX: usize = 8;
/// Addresses of one family that the additional section has for one name at most.
const ADDITIONAL_MAX: usize = 16;

/// Answers questions from the catalogs.
pub struct Resolver {
    pub(super) options: Options,
    catalogs: Box<dyn Catalogs>,
    pub(super) queries: Arc<Cache>,
}

impl std::fmt::Debug for Resolver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Resolver")
            .field("options", &self.options)
            .finish_non_exhaustive()
    }
}

/// Why a name has no records of any type.
pub(super) enum Unknown {
    /// There is no such name.
    Nothing,
    /// The name is not ours.
    Foreign,
}

impl Resolver {
    /// Answers from the datacenters that this member serves.
    #[must_use]
    pub fn new(options: Options, consul: Arc<Consul>) -> Self {
        Self::of(options, consul)
    }

    /// Whether the CORRUPT alarm keeps this member from responding.
    pub(super) fn is_corrupt(&self) -> bool {
        self.catalogs.is_corrupt()
    }

    pub(super) fn of(options: Options, catalogs: impl Catalogs) -> Self {
        Self {
            options,
            catalogs: Box::new(catalogs),
            queries: Arc::default(),
        }
    }

    /// The records for a question, as many as are wanted at most; perhaps none of the type that was asked for.
    ///
    /// Aliases within the domain come with their addresses, because stub resolvers do not follow a CNAME record (RFC 1034, section 4.3.2).
    pub(super) fn find(
        &self,
        question: &Query,
        answers_max: usize,
        random: &mut StdRng,
    ) -> Result<Records<'_>, Unknown> {
        let mut records = self.follow(question, answers_max, random)?;
        let mut added = BTreeSet::new();
        for name in std::mem::take(&mut records.unresolved) {
            for kind in [RecordType::A, RecordType::AAAA] {
                let found = self.follow(&Query::query(name.clone(), kind), ADDITIONAL_MAX, random);
                // The client would take a part of the addresses for all of them.
                let found = found.ok().filter(|found| !found.is_cut);
                let found = found.into_iter().flat_map(|found| found.answers);
                records
                    .additionals
                    .extend(found.filter(|record| added.insert(record.to_string())));
            }
        }
        Ok(records)
    }

    /// The records of a name. For an address query, also those of the names in the domain that it is an alias of.
    fn follow(
        &self,
        question: &Query,
        answers_max: usize,
        random: &mut StdRng,
    ) -> Result<Records<'_>, Unknown> {
        let mut records = self.look_up(question, answers_max, random)?;
        let kind = question.query_type();
        if ![RecordType::A, RecordType::AAAA].contains(&kind) {
            return Ok(records);
        }
        for _ in 0..ALIASES_MAX {
            let last = records.answers.last().map(|record| &record.data);
            let Some(RData::CNAME(CNAME(target))) = last else {
                break;
            };
            let is_loop = records.answers.iter().any(|record| record.name == *target);
            if is_loop || !self.options.domain.zone_of(target) {
                break;
            }
            let next = self.look_up(&Query::query(target.clone(), kind), answers_max, random);
            let Some(next) = next.ok().filter(|next| !next.answers.is_empty()) else {
                break;
            };
            records.is_cut = next.is_cut;
            records.answers.extend(next.answers);
        }
        Ok(records)
    }

    /// The records of one name.
    fn look_up(
        &self,
        question: &Query,
        answers_max: usize,
        random: &mut StdRng,
    ) -> Result<Records<'_>, Unknown> {
        let mut records = Records::new(&self.options, question.clone(), answers_max);
        // One that nobody knows may read nothing.
        let caller =
            |datacenter: &str| self.catalogs.caller("", datacenter).ok_or(Unknown::Foreign);
        records.caller = caller(&records.datacenter)?;
        let is_found = match Asked::by(question.name(), &self.options.domain) {
            Asked::Foreign => return Err(Unknown::Foreign),
            Asked::Nothing => false,
            Asked::Domain => {
                self.domain(&mut records);
                true
            }
            Asked::NameServer => {
                for server in self.servers() {
                    records.address(&server.node.address);
                }
                true
            }
            Asked::Reverse(ip) => self.reverse(&mut records, ip),
            Asked::Of(thing, datacenter) => {
                if let Some(datacenter) = datacenter {
                    self.catalogs.catalog(&datacenter).ok_or(Unknown::Nothing)?;
                    records.caller = caller(&datacenter)?;
                    records.datacenter = datacenter;
                }
                let catalog = self.catalogs.catalog(&records.datacenter);
                catalog.is_some_and(|catalog| self.thing(&mut records, &catalog, &thing, random))
            }
        };
        if !is_found {
            return Err(Unknown::Nothing);
        }
        records.finish();
        Ok(records)
    }

    /// Returns whether the thing exists.
    fn thing(
        &self,
        records: &mut Records<'_>,
        catalog: &Catalog,
        thing: &Thing,
        random: &mut StdRng,
    ) -> bool {
        match thing {
            Thing::Address(ip) => {
                records.address(&ip.to_string());
                true
            }
            Thing::Node(name) => {
                let node = catalog.node_by_name_or_id(name);
                let node = node.filter(|node| {
                    let caller = &records.caller;
                    caller.may(Resource::Node, &node.name, Access::Read)
                });
                node.inspect(|node| records.node(node)).is_some()
            }
            Thing::Service { name, tag } => {
                self.service(records, catalog, (name, tag.as_deref()), random)
            }
            Thing::Query(name) => self.query(records, catalog, name, random),
        }
    }

    fn service(
        &self,
        records: &mut Records<'_>,
        catalog: &Catalog,
        (name, tag): (&str, Option<&str>),
        random: &mut StdRng,
    ) -> bool {
        let worst = if self.options.only_passing {
            Status::Passing
        } else {
            Status::Warning
        };
        let has_tag = |tags: &[String]| {
            tag.is_none_or(|tag| tags.iter().any(|other| other.eq_ignore_ascii_case(tag)))
        };
        let services = catalog.instances_in_any_case(name).into_iter();
        let mut services: Vec<_> = services.filter(|service| has_tag(&service.tags)).collect();
        // `service_ttl` may have the name as it was registered.
        let mut spellings = services.iter().map(|service| service.name.as_str());
        let registered = spellings
            .next()
            .filter(|first| spellings.all(|other| other == *first));
        records.ttl = self.options.ttl_of(registered.unwrap_or(name));
        services.shuffle(random);
        let instances = services.into_iter();
        let instances = instances.filter_map(|service| Instance::of(catalog, service));
        let mut is_found = false;
        let instances = instances.filter(|instance| instance.status() <= worst);
        let caller = records.caller.clone();
        for instance in instances.filter(|instance| instance.is_shown_to(&caller)) {
            is_found = true;
            if !records.instance(&instance) {
                break;
            }
        }
        is_found
    }

    fn query(
        &self,
        records: &mut Records<'_>,
        catalog: &Catalog,
        name: &str,
        random: &mut StdRng,
    ) -> bool {
        let queries = self.queries.queries(&records.datacenter, catalog);
        let Ok(Some(query)) = queries.find(name) else {
            return false;
        };
        let run = Run {
            catalogs: &*self.catalogs,
            datacenter: &records.datacenter,
            node: &self.options.node,
            near: "",
        };
        let mut executed = run.execute(&query, random);
        let caller = self.catalogs.caller(&query.token, &executed.datacenter);
        let is_shown = |instance: &Instance| {
            let caller = caller.as_ref();
            caller.is_some_and(|caller| instance.is_shown_to(caller))
        };
        executed.instances.retain(is_shown);
        let ttl = duration::parse(&query.dns.ttl).map(super::seconds);
        records.ttl = ttl.unwrap_or_else(|| self.options.ttl_of(&query.service.service));
        records.datacenter = executed.datacenter;
        for instance in &executed.instances {
            if !records.instance(instance) {
                break;
            }
        }
        !executed.instances.is_empty()
    }

    /// Members that serve Consul's clients.
    fn servers(&self) -> Vec<Instance> {
        let Some(catalog) = self.catalogs.catalog(&self.options.datacenter) else {
            return Vec::new();
        };
        let servers = catalog.instances(SERVERS);
        let servers = servers.filter_map(|service| Instance::of(&catalog, service));
        servers
            .filter(|server| server.status() != Status::Critical)
            .collect()
    }

    fn domain(&self, records: &mut Records<'_>) {
        if records.wants(RecordType::SOA) {
            records.answer(self.soa().data);
        }
        if records.wants(RecordType::NS) {
            records.servers(self.servers().iter());
        }
    }

    /// Returns whether a node or a service has the address.
    fn reverse(&self, records: &mut Records<'_>, ip: IpAddr) -> bool {
        let Some(catalog) = self.catalogs.catalog(&self.options.datacenter) else {
            return false;
        };
        let caller = records.caller.clone();
        let nodes = catalog
            .nodes_at(ip)
            .filter(|node| caller.may(Resource::Node, &node.name, Access::Read));
        nodes.for_each(|node| records.pointer_to_node(node));
        if records.answers.is_empty() {
            let here = catalog
                .instances_at(ip)
                .filter(|service| caller.may(Resource::Service, &service.name, Access::Read));
            let names: BTreeSet<&str> = here.map(|service| service.name.as_str()).collect();
            names
                .into_iter()
                .for_each(|name| records.pointer_to_service(name));
        }
        !records.answers.is_empty()
    }

    /// The record of the domain that goes with each answer without records.
    pub(super) fn soa(&self) -> Record {
        let domain = &self.options.domain;
        let below = |label: &str| {
            let name = Name::from_ascii(label).and_then(|label| label.append_name(domain));
            // Only of a domain as long as a name may be.
            name.unwrap_or_else(|_| domain.clone())
        };
        let catalog = self.catalogs.catalog(&self.options.datacenter);
        let serial = catalog.map_or(1, |catalog| catalog.index());
        let soa = &self.options.soa;
        let signed = |seconds: u32| i32::try_from(seconds).unwrap_or(i32::MAX);
        let data = SOA::new(
            below("ns"),
            below("hostmaster"),
            // Serial numbers go round.
            (serial & u64::from(u32::MAX)) as u32,
            signed(soa.refresh),
            signed(soa.retry),
            signed(soa.expire),
            soa.min_ttl,
        );
        Record::from_rdata(domain.clone(), soa.min_ttl, RData::SOA(data))
    }
}
