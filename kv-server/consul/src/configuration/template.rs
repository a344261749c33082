//! Address templates in the language of HashiCorp's go-sockaddr, such as `{{ GetInterfaceIP "eth0" }}`.
//!
//! The common functions are implemented. Any other one is an error.

use std::net::IpAddr;

use raft_log::sort::ColdSort;
use regex::Regex;

use super::interfaces::{self, Address};
use crate::network::Network;

/// Replaces each `{{ … }}` of a text by the addresses that it selects on this machine.
pub(super) fn expand(text: &str) -> Result<String, String> {
    if !text.contains("{{") {
        return Ok(text.to_owned());
    }
    let all = interfaces::addresses();
    let all = all.map_err(|error| format!("cannot list the network interfaces: {error}"))?;
    expand_with(text, &all)
}

fn expand_with(mut text: &str, all: &[Address]) -> Result<String, String> {
    let mut expanded = String::new();
    while let Some((before, rest)) = text.split_once("{{") {
        let (pipeline, after) = rest.split_once("}}").ok_or("the template has no \"}}\"")?;
        expanded += before;
        expanded += &evaluate(pipeline.trim_matches('-'), all)?;
        text = after;
    }
    expanded += text;
    // An empty address would stand for the default, or for no listener.
    match expanded.trim().is_empty() {
        true => Err("the template selects no address of this machine".to_owned()),
        false => Ok(expanded),
    }
}

/// The commands of a pipeline, each with its arguments.
fn commands(pipeline: &str) -> Result<Vec<Vec<String>>, String> {
    let (mut commands, mut words) = (Vec::new(), Vec::new());
    let mut rest = pipeline.trim();
    while let Some(first) = rest.chars().next() {
        if first == '|' {
            commands.push(std::mem::take(&mut words));
            rest = &rest[1..];
        } else if first == '"' || first == '`' {
            let quoted = rest[1..].split_once(first);
            let (word, after) = quoted.ok_or("a string has no closing quote")?;
            words.push(match first {
                '"' => word.replace("\\\\", "\\"),
                _ => word.to_owned(),
            });
            rest = after;
        } else {
            let is_end = |next: char| next.is_whitespace() || next == '|';
            let (word, after) = rest.split_at(rest.find(is_end).unwrap_or(rest.len()));
            words.push(word.to_owned());
            rest = after;
        }
        rest = rest.trim_start();
    }
    commands.push(words);
    Ok(commands)
}

fn evaluate(pipeline: &str, all: &[Address]) -> Result<String, String> {
    let mut selected: Vec<&Address> = all.iter().collect();
    // The separator of the result, once a command has turned the selection into text.
    let mut separator = None;
    let commands = commands(pipeline)?;
    for (n, command) in commands.iter().enumerate() {
        let words: Vec<&str> = command.iter().map(String::as_str).collect();
        let unsupported = || {
            format!(
                "the template function `{}` is not supported",
                words.join(" ")
            )
        };
        let is_source = words.first().is_some_and(|name| name.starts_with("Get"));
        if is_source != (n == 0) || separator.is_some() {
            return Err(unsupported());
        }
        match words[..] {
            ["GetAllInterfaces"] => {}
            ["GetDefaultInterfaces"] => selected.retain(|one| one.is_default),
            ["GetPrivateInterfaces" | "GetPrivateIP" | "GetPrivateIPs"] => {
                selected.retain(|one| one.is_up && one.is_private());
            }
            ["GetPublicInterfaces" | "GetPublicIP" | "GetPublicIPs"] => {
                selected.retain(|one| one.is_up && one.is_routable() && !one.is_private());
            }
            ["GetInterfaceIP" | "GetInterfaceIPs", name] => {
                let is_named = selector("name", name)?;
                selected.retain(|one| is_named(one) && (one.is_routable() || one.ip.is_loopback()));
            }
            [verb @ ("include" | "exclude"), by, wanted] => {
                let matches = selector(by, wanted)?;
                selected.retain(|one| matches(one) == (verb == "include"));
            }
            ["sort", keys] => sort(&mut selected, keys).ok_or_else(unsupported)?,
            ["limit", count] => selected.truncate(count.parse().map_err(|_| unsupported())?),
            ["attr", "address"] => {
                selected.truncate(1);
                separator = Some(" ");
            }
            ["join", "address", between] => separator = Some(between),
            _ => return Err(unsupported()),
        }
        if is_source && !words[0].ends_with("Interfaces") {
            separator = Some(" ");
            if words[0].ends_with("IP") {
                selected.truncate(1);
            }
        }
    }
    let separator = separator.ok_or("the template must end with `attr \"address\"`")?;
    let addresses: Vec<_> = selected.iter().map(|one| one.ip.to_string()).collect();
    Ok(addresses.join(separator))
}

type Selector = Box<dyn Fn(&Address) -> bool>;

/// The test of `include` and `exclude`.
fn selector(by: &str, wanted: &str) -> Result<Selector, String> {
    let pattern = || Regex::new(wanted).map_err(|_| format!("{wanted:?} is not a pattern"));
    let lower = wanted.to_ascii_lowercase();
    Ok(match (by.to_ascii_lowercase().as_str(), lower.as_str()) {
        ("name", _) => {
            let pattern = pattern()?;
            Box::new(move |one: &Address| pattern.is_match(&one.interface))
        }
        ("address", _) => {
            let pattern = pattern()?;
            Box::new(move |one: &Address| pattern.is_match(&one.ip.to_string()))
        }
        ("network", _) => {
            let networks: Result<Vec<Network>, _> = wanted.split('|').map(str::parse).collect();
            let networks = networks.map_err(|_| format!("{wanted:?} is not a network"))?;
            Box::new(move |one: &Address| networks.iter().any(|network| network.has(one.ip)))
        }
        ("type", "ipv4") => Box::new(|one: &Address| one.ip.is_ipv4()),
        ("type", "ipv6") => Box::new(|one: &Address| one.ip.is_ipv6()),
        ("rfc", "1918") => {
            Box::new(|one: &Address| matches!(one.ip, IpAddr::V4(ip) if ip.is_private()))
        }
        ("flag" | "flags", "up") => Box::new(|one: &Address| one.is_up),
        ("flag" | "flags", "loopback") => Box::new(|one: &Address| one.ip.is_loopback()),
        ("flag" | "flags", "forwardable") => Box::new(Address::is_routable),
        ("flag" | "flags", "forwardable|up" | "up|forwardable") => {
            Box::new(|one: &Address| one.is_up && one.is_routable())
        }
        _ => return Err(format!("selecting by {by:?} {wanted:?} is not supported")),
    })
}

/// Sorts by keys such as `default,-size`. Returns `None` for an unknown key.
fn sort(selected: &mut [&Address], keys: &str) -> Option<()> {
    // The sort is stable, so the first key comes last.
    for key in keys.rsplit(',').map(str::trim) {
        let order: fn(&Address, &Address) -> std::cmp::Ordering =
            match key.trim_start_matches(['+', '-']) {
                "default" => |a, b| b.is_default.cmp(&a.is_default),
                "private" => |a, b| b.is_private().cmp(&a.is_private()),
                "type" => |a, b| a.ip.is_ipv6().cmp(&b.ip.is_ipv6()),
                "size" => |a, b| a.prefix_bits.cmp(&b.prefix_bits),
                "name" => |a, b| a.interface.cmp(&b.interface),
                "address" => |a, b| a.ip.cmp(&b.ip),
                _ => return None,
            };
        match key.starts_with('-') {
            true => selected.cold_sort_by(|a, b| order(b, a)),
            false => selected.cold_sort_by(|a, b| order(a, b)),
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expanded(text: &str) -> Result<String, String> {
        let all = [
            ("eth1", "10.0.0.5"),
            ("lo", "127.0.0.1"),
            ("docker0", "172.17.0.1"),
            ("eth0", "198.20.0.7"),
            ("eth0", "fe80::1"),
        ];
        let all = all.map(|(interface, ip)| Address {
            interface: interface.to_owned(),
            ip: ip.parse().unwrap(),
            prefix_bits: 24,
            is_up: true,
            is_default: interface == "eth1",
        });
        expand_with(text, &all)
    }

    #[test]
    fn common_templates_select_addresses() {
        for (template, expected) in [
            ("{{ GetPrivateIP }}", "10.0.0.5"),
            ("{{GetPrivateIPs}}", "10.0.0.5 172.17.0.1"),
            ("127.0.0.1 {{ GetPublicIP }}", "127.0.0.1 198.20.0.7"),
            (r#"{{ GetInterfaceIP "lo" }}"#, "127.0.0.1"),
            ("{{- GetInterfaceIPs `eth0` -}}", "198.20.0.7"),
            (
                r#"{{ GetPrivateInterfaces | include "network" "172.16.0.0/12" | attr "address" }}"#,
                "172.17.0.1",
            ),
            (
                r#"{{ GetAllInterfaces | exclude "name" "lo|eth1" | include "type" "IPv4" | sort "-name" | join "address" " " }}"#,
                "198.20.0.7 172.17.0.1",
            ),
        ] {
            assert_eq!(expanded(template).as_deref(), Ok(expected), "{template}");
        }
    }

    #[test]
    fn template_without_a_result_is_refused() {
        for (template, reason) in [
            (r#"{{ GetInterfaceIP "wlan0" }}"#, "no address"),
            ("{{ GetPrivateIP", "no \"}}\""),
            ("{{ GetAllInterfaces }}", "must end with"),
            ("{{ }}", "not supported"),
            (r#"{{ GetAllInterfaces | math "address" "+1" }}"#, "`math"),
        ] {
            let error = expanded(template).unwrap_err();
            assert!(error.contains(reason), "{template}: {error}");
        }
    }
}
