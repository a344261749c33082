//! Variables of the environment that set no option.
//!
//! One that resembles an option stops the start, because it may be a misspelt protection. Others are only logged: Kubernetes and
//! scripts set variables with these prefixes for purposes of their own.

use std::ffi::OsString;

use super::file::edit_distance;
use super::layers::CONFIG_FILES;
use super::options::options;

const PREFIXES: [&str; 2] = ["FLOTILLA_", "ETCD_"];
/// Parts of a name that ask for a protection, between underscores.
const PROTECTIVE: [&str; 16] = [
    "_ACL_",
    "_ALLOWED_",
    "_AUTH_",
    "_AUTHENTICATION_",
    "_CA_",
    "_CERT_",
    "_CERTIFICATE_",
    "_CIPHER_",
    "_CIPHERS_",
    "_CRL_",
    "_ENCRYPT_",
    "_ROOT_PASSWORD_",
    "_SSL_",
    "_TLS_",
    "_TRUSTED_",
    "_WHITELIST_",
];

/// The variables that the server reads.
fn known() -> impl Iterator<Item = String> {
    let of_options = options().flat_map(|opt| opt.env_names());
    of_options.chain(CONFIG_FILES.iter().map(|name| (*name).to_owned()))
}

fn is_unknown(name: &str) -> bool {
    !crate::user::VARIABLES.contains(&name) && known().all(|known| known != name)
}

/// The variables with one of our prefixes that nothing reads.
pub(crate) fn unknown_variables(names: impl Iterator<Item = OsString>) -> Vec<String> {
    let mut unknown: Vec<String> = names
        .filter_map(|name| name.into_string().ok())
        .filter(|name| PREFIXES.iter().any(|prefix| name.starts_with(prefix)))
        .filter(|name| is_unknown(name))
        .collect();
    unknown.sort();
    unknown
}

/// Whether Kubernetes sets such a variable for a service whose name starts with one of our prefixes.
fn is_of_service(name: &str) -> bool {
    let has_number = |(_, rest): (&str, &str)| rest.starts_with(|c: char| c.is_ascii_digit());
    name.ends_with("_PORT")
        || name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT_")
        || name.split_once("_PORT_").is_some_and(has_number)
}

/// Whether `name` is a typo of `meant`, or one of our own variables without its last words.
fn resembles(name: &str, meant: &str) -> bool {
    let (Some((prefix, rest)), Some((own_prefix, option))) =
        (name.split_once('_'), meant.split_once('_'))
    else {
        return false;
    };
    if prefix != own_prefix {
        return rest == option
            && own_prefix == "FLOTILLA"
            && edit_distance(prefix, own_prefix) <= 2;
    }
    let sorted = |text: &str| {
        let mut letters = text.as_bytes().to_vec();
        letters.sort_unstable();
        letters
    };
    let is_cut = prefix == "FLOTILLA" && option.starts_with(&format!("{rest}_"));
    let [rest, option] = [rest, option].map(|text| text.replace(['_', '-'], ""));
    let edits_max = if option.len() <= 6 { 1 } else { 2 };
    is_cut || edit_distance(&rest, &option) <= edits_max || sorted(&rest) == sorted(&option)
}

/// Refuses the variables that may be meant as options.
pub(crate) fn refuse_misspelt_variables(
    names: impl Iterator<Item = OsString>,
) -> Result<(), String> {
    let known: Vec<_> = known().collect();
    let refusal = |name: String| {
        let upper = name.to_ascii_uppercase();
        if !(upper.starts_with("ETCD_") || upper.starts_with("FL")) || is_of_service(&upper) {
            return None;
        }
        let similar = known.iter().filter(|meant| resembles(&upper, meant));
        let hint = match similar.min_by_key(|meant| edit_distance(&upper, meant)) {
            Some(meant) => format!(" (did you mean {meant}?)"),
            None if PREFIXES.iter().any(|prefix| upper.starts_with(prefix))
                && (PROTECTIVE.iter()).any(|part| format!("{upper}_").contains(part)) =>
            {
                String::new()
            }
            None => return None,
        };
        is_unknown(&name).then(|| {
            format!("{name}: unknown variable{hint}; it may be meant to protect the server, so correct or unset it")
        })
    };
    let names = names.filter_map(|name| name.into_string().ok());
    let refusals: Vec<_> = names.filter_map(refusal).collect();
    match refusals.is_empty() {
        true => Ok(()),
        false => Err(refusals.join("\n")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(name: &str) -> Result<(), String> {
        refuse_misspelt_variables([name.into()].into_iter())
    }

    #[test]
    fn misspelt_options_and_unknown_protections_are_refused() {
        let names = "FLOTILLA_TRUSTED_CA FLOTILLA_NMAE FLOTILLA_DATADIR FLOTILLA_CONFIG FLOTILLA_PEER_KEY FLOTILLA_AUTH FLOTILLA_ENABLE_TLS
            FLOTILA_CERT_FILE flotilla_cert_file ETCD_CA_FILE ETCD_CLIENT_CERT_AUHT ETCD_LISTEN_CLIENT_URL ETCD_ROOT_PASSWORD ETCD_CROS";
        for name in names.split_whitespace() {
            assert!(
                check(name).is_err_and(|text| text.starts_with(name)),
                "{name}"
            );
        }
        let hint = check("FLOTILLA_TRUSTED_CA").unwrap_err();
        assert!(hint.contains("FLOTILLA_TRUSTED_CA_FILE?"), "{hint}");
    }

    #[test]
    fn variables_of_clients_kubernetes_and_scripts_are_accepted() {
        let names = "PATH FLAGS FLOTILLA FLOTILLA_TRUSTED_CA_FILE FLOTILLA_ENDPOINTS FLOTILLA_CERT FLOTILLA_CACERT FLOTILLA_PASSWORD ETCDCTL_CERT
            FLOTILLA_PORT FLOTILLA_PORT_2379_TCP_ADDR FLOTILLA_SERVICE_HOST FLOTILLA_SERVICE_PORT_TLS ETCD_TLS_SERVICE_PORT ETCD_AUTH_PORT
            ETCD_ADDRESS ETCD_PORTS ETCD_VERSION ETCD_HOME ETCD_ENDPOINTS ETCD_UNSUPPORTED_ARCH FLOTILLA_EFFORT FLOTILLA_SEED FLOTILLA_OLD
            FLOTILLA_ETCD FLOTILLA_NO_SKIP FLOTILLA_PROFILE FLOTILLA_PID FLOTILLA_FAULT FLOTILLA_FAULTS_FILE FLOTILLA_LOG_SEED FLOTILLA_LOG_RUNS
            FLOTILLA_LOG_KILLS FLOTILLA_JUDGE FLOTILLA_SQL_CORPUS FLOTILLA_TEST_SERVER";
        for name in names.split_whitespace() {
            assert_eq!(check(name), Ok(()));
        }
    }
}
