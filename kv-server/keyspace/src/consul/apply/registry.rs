//! Nodes, services and checks. A change of one is a change of the answers that it is part of: a node's of all services on it, a check's of
//! its service, or of all on its node.

use std::collections::BTreeSet;
use std::sync::Arc;

use flotilla_engine::EngineError;

use super::work::{Stop, Work, check_name, compare};
use crate::consul::{
    CRITICAL, Check, Item, NAME_BYTES_MAX, Node, Row, Service, Subject, Verb, Why,
};

/// What an agent's definition of a service, or of a check, is called by.
const SERVICE: u8 = b's';
const CHECK: u8 = b'c';

impl Work<'_> {
    /// A node, or a check of it, is another one: so are the answers about all services on it.
    fn touch_services_of(&mut self, node: &str) {
        let services = self.catalog().services_of(node);
        let names: BTreeSet<_> = services.map(|service| service.name.clone()).collect();
        for name in names {
            self.touch(&Subject::Service(name));
        }
    }

    pub(super) fn node(
        &mut self,
        verb: Verb,
        mut node: Node,
        rows: &mut Vec<Row>,
    ) -> Result<(), Stop> {
        check_name("node", node.name.as_bytes(), NAME_BYTES_MAX)?;
        let former = self.catalog().node(&node.name).cloned();
        let index = former.as_ref().map(|former| former.modify_index);
        compare(verb, index, node.modify_index)?;
        match verb {
            Verb::Get => rows.extend(former.map(Row::Node)),
            Verb::Delete | Verb::DeleteCas => {
                if let Some(node) = former {
                    self.remove_node(node)?;
                }
            }
            Verb::Set | Verb::Cas => {
                if let Some(other) = self.catalog().node_of_id(&node.id)
                    && other != node.name
                {
                    let (id, node) = (node.id, other.to_owned());
                    return Err(Why::NodeIdTaken { id, node }.into());
                }
                (node.create_index, node.modify_index) = (self.index, self.index);
                if let Some(former) = former {
                    node.create_index = former.create_index;
                    node.modify_index = former.modify_index;
                    if node == *former {
                        rows.push(Row::Node(former));
                        return Ok(());
                    }
                    node.modify_index = self.index;
                }
                let node = Arc::new(node);
                self.put(Item::Node(Arc::clone(&node)));
                self.touch_list(&Subject::Nodes, false);
                self.touch(&Subject::Node(node.name.clone()));
                self.touch_services_of(&node.name);
                rows.push(Row::Node(node));
            }
        }
        Ok(())
    }

    /// Removes a node and all that is on it.
    fn remove_node(&mut self, node: Arc<Node>) -> Result<(), EngineError> {
        let name = &node.name;
        let sessions = self.catalog().sessions_of(name);
        let sessions: Vec<_> = sessions.map(|session| session.id.clone()).collect();
        for session in sessions {
            self.end_session(&session)?;
        }
        let checks = self.catalog().checks_of(name);
        let checks = checks.filter(|check| !check.service_id.is_empty());
        for check in checks.cloned().collect::<Vec<_>>() {
            self.remove_check(&check)?;
        }
        for service in self
            .catalog()
            .services_of(name)
            .cloned()
            .collect::<Vec<_>>()
        {
            self.remove_service(&service)?;
        }
        for check in self.catalog().checks_of(name).cloned().collect::<Vec<_>>() {
            self.remove_check(&check)?;
        }
        self.remove(&Item::Node(Arc::clone(&node)));
        self.forget(&Subject::Node(name.clone()), &Subject::Nodes);
        Ok(())
    }

    pub(super) fn service(
        &mut self,
        verb: Verb,
        mut service: Service,
        rows: &mut Vec<Row>,
    ) -> Result<(), Stop> {
        check_name("node", service.node.as_bytes(), NAME_BYTES_MAX)?;
        check_name("service", service.id.as_bytes(), NAME_BYTES_MAX)?;
        let former = self.catalog().service(&service.node, &service.id).cloned();
        let index = former.as_ref().map(|former| former.modify_index);
        compare(verb, index, service.modify_index)?;
        match verb {
            Verb::Get => rows.extend(former.map(Row::Service)),
            Verb::Delete | Verb::DeleteCas => {
                if let Some(service) = former {
                    self.remove_service(&service)?;
                }
            }
            Verb::Set | Verb::Cas => {
                check_name("name", service.name.as_bytes(), NAME_BYTES_MAX)?;
                if self.catalog().node(&service.node).is_none() {
                    return Err(Why::NoNode(service.node).into());
                }
                (service.create_index, service.modify_index) = (self.index, self.index);
                if let Some(former) = &former {
                    service.create_index = former.create_index;
                    service.modify_index = former.modify_index;
                    if service == **former {
                        rows.push(Row::Service(Arc::clone(former)));
                        return Ok(());
                    }
                    service.modify_index = self.index;
                }
                let service = Arc::new(service);
                let of = || former.as_deref().into_iter().chain([&*service]);
                let listed = self.catalog().listed(of());
                self.put(Item::Service(Arc::clone(&service)));
                if self.catalog().listed(of()) != listed {
                    self.touch_list(&Subject::ServiceNames, false);
                }
                if let Some(former) = former {
                    if former.name != service.name {
                        self.touch_or_forget(&former.name);
                    }
                    self.tell_checks(&former, &service);
                }
                self.touch(&Subject::Service(service.name.clone()));
                self.touch(&Subject::Node(service.node.clone()));
                rows.push(Row::Service(service));
            }
        }
        Ok(())
    }

    /// An instance of a service has another name now, or is gone.
    fn touch_or_forget(&mut self, name: &str) {
        let subject = Subject::Service(name.to_owned());
        let is_left = self.catalog().instances(name).next().is_some();
        if is_left {
            self.touch(&subject);
        } else {
            self.forget(&subject, &Subject::ServiceNames);
        }
    }

    /// Checks have the name and the tags of their service.
    fn tell_checks(&mut self, former: &Service, service: &Service) {
        if (&former.name, &former.tags) == (&service.name, &service.tags) {
            return;
        }
        let checks = self.catalog().checks_of_service(&service.node, &service.id);
        for check in checks.cloned().collect::<Vec<_>>() {
            let check = Check {
                service_name: service.name.clone(),
                service_tags: service.tags.clone(),
                modify_index: self.index,
                ..(*check).clone()
            };
            self.put(Item::Check(Arc::new(check)));
            self.touch_list(&Subject::Checks, false);
        }
    }

    /// Removes a service and its checks.
    fn remove_service(&mut self, service: &Arc<Service>) -> Result<(), EngineError> {
        let checks = self.catalog().checks_of_service(&service.node, &service.id);
        for check in checks.cloned().collect::<Vec<_>>() {
            self.remove_check(&check)?;
        }
        self.remove_definition(&service.node, SERVICE, &service.id);
        let listed = self.catalog().listed([&**service]);
        self.remove(&Item::Service(Arc::clone(service)));
        if self.catalog().listed([&**service]) != listed {
            self.touch_list(&Subject::ServiceNames, false);
        }
        self.touch_or_forget(&service.name);
        self.touch(&Subject::Node(service.node.clone()));
        self.relieve()
    }

    pub(super) fn check(
        &mut self,
        verb: Verb,
        mut check: Check,
        rows: &mut Vec<Row>,
    ) -> Result<(), Stop> {
        check_name("node", check.node.as_bytes(), NAME_BYTES_MAX)?;
        check_name("check", check.id.as_bytes(), NAME_BYTES_MAX)?;
        let former = self.catalog().check(&check.node, &check.id).cloned();
        let index = former.as_ref().map(|former| former.modify_index);
        compare(verb, index, check.modify_index)?;
        match verb {
            Verb::Get => rows.extend(former.map(Row::Check)),
            Verb::Delete | Verb::DeleteCas => {
                if let Some(check) = former {
                    self.remove_check(&check)?;
                }
            }
            Verb::Set | Verb::Cas => {
                if self.catalog().node(&check.node).is_none() {
                    return Err(Why::NoNode(check.node).into());
                }
                (check.service_name, check.service_tags) = (String::new(), Vec::new());
                if !check.service_id.is_empty() {
                    let service = self.catalog().service(&check.node, &check.service_id);
                    let Some(service) = service else {
                        return Err(Why::NoService(check.service_id).into());
                    };
                    check.service_name.clone_from(&service.name);
                    check.service_tags.clone_from(&service.tags);
                }
                if check.status.is_empty() {
                    CRITICAL.clone_into(&mut check.status);
                }
                (check.create_index, check.modify_index) = (self.index, self.index);
                if let Some(former) = &former {
                    check.create_index = former.create_index;
                    check.modify_index = former.modify_index;
                    if check == **former {
                        rows.push(Row::Check(Arc::clone(former)));
                        return Ok(());
                    }
                    check.modify_index = self.index;
                }
                let check = Arc::new(check);
                self.put(Item::Check(Arc::clone(&check)));
                if let Some(former) = former.filter(|former| former.service_id != check.service_id)
                {
                    self.touch_checked(&former);
                }
                self.touch_checked(&check);
                self.touch_list(&Subject::Checks, false);
                if check.status == CRITICAL {
                    self.end_sessions_of(&check.node, &check.id)?;
                }
                rows.push(Row::Check(check));
            }
        }
        Ok(())
    }

    /// A check is another one, and so are the answers with it.
    fn touch_checked(&mut self, check: &Check) {
        self.touch(&Subject::Node(check.node.clone()));
        if check.service_id.is_empty() {
            self.touch_services_of(&check.node);
        } else {
            self.touch(&Subject::Service(check.service_name.clone()));
        }
    }

    fn remove_check(&mut self, check: &Arc<Check>) -> Result<(), EngineError> {
        self.remove_definition(&check.node, CHECK, &check.id);
        self.remove(&Item::Check(Arc::clone(check)));
        self.touch_checked(check);
        self.touch_list(&Subject::Checks, true);
        self.relieve()?;
        self.end_sessions_of(&check.node, &check.id)
    }
}
