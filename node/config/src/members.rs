//! `[[member]]`: the nodes of a new cluster. The node with the lowest id creates the cluster, see `run::founding`.

use std::collections::BTreeMap;

use snakepit_pool::settings_struct;

use crate::{Settings, is_address};

settings_struct! {
    /// A node of a new cluster, with the addresses at which others reach it.
    Member {
        /// The member's `node.id`. The list must include this node. Default: required.
        id: u64 = 0, 1..=i64::MAX as u64;
        /// Address for clients. Default: required. Range: host:port.
        client: String = String::new();
        /// Address for other nodes. Default: required. Range: host:port.
        peer: String = String::new();
        /// Address for health checks and metrics. Default: required. Range: host:port.
        http: String = String::new();
    }
}

impl Member {
    /// The addresses by the names of their settings.
    pub(crate) fn addresses(&self) -> [(&'static str, &str); 3] {
        [
            ("client", &self.client),
            ("peer", &self.peer),
            ("http", &self.http),
        ]
    }
}

impl Settings {
    pub(crate) fn validate_members(&self, problems: &mut Vec<String>) {
        let (mut ids, mut addresses) = (BTreeMap::new(), BTreeMap::new());
        for (index, member) in self.members.iter().enumerate() {
            let with_index = |problem| format!("member[{index}].{problem}");
            problems.extend(member.range_problems().into_iter().map(with_index));
            if let Some(first) = ids.insert(member.id, index) {
                problems.push(format!(
                    "member[{index}].id is {}, it must be different from the id of member[{first}]; hint: list \
                     each node's node.id only once",
                    member.id
                ));
            }
            for (name, address) in member.addresses() {
                if !is_address(address) {
                    problems.push(format!(
                        "member[{index}].{name} is {address:?}, it must be host:port with a port from 1 to 65535; \
                         hint: write the address at which others reach the node, like 10.0.0.1:7001 or node1:7001"
                    ));
                } else if let Some((first, other)) = addresses.insert(address, (index, name)) {
                    problems.push(format!(
                        "member[{index}].{name} is {address:?}, it must be different from member[{first}].{other}; \
                         hint: give each listener of each node its own address"
                    ));
                }
            }
        }
        if !self.members.is_empty() && !ids.contains_key(&self.node.id) {
            problems.push(format!(
                "node.id is {}, it must be the id of a [[member]]; hint: add this node to the list, or remove the \
                 list if the node joins an existing cluster",
                self.node.id
            ));
        }
    }
}
