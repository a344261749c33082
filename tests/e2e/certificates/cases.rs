//! The table: certificates as people make them, with the verdicts on them.

use std::fs;
use std::path::{Path, PathBuf};

use multiraft::tls::KeyPairFiles;

use super::openssl::{Files, HERE, P256, Signing};

/// A certificate, the authorities that the other side knows, and both verdicts.
pub(crate) struct Case {
    pub(crate) name: &'static str,
    pub(crate) make: fn(&Files) -> Made,
    /// Of etcd: whether it is trusted.
    pub(crate) etcd: bool,
    pub(crate) ours: Ours,
}

/// Our verdict.
#[derive(Clone, Copy)]
pub(crate) enum Ours {
    Trusted,
    /// With words of the reason that is told.
    Refused(&'static str),
    /// The same where etcd does not refuse it, and words of `docs/reference/etcd.md` that say so.
    Different(&'static str, &'static str),
}

/// Files for one case.
pub(crate) struct Made {
    /// The certificate and its key.
    pub(crate) shown: KeyPairFiles,
    /// The other side's file of authorities.
    pub(crate) authorities: PathBuf,
    pub(crate) revoked: Option<PathBuf>,
}

impl Made {
    fn new(shown: KeyPairFiles, authorities: PathBuf) -> Self {
        Self {
            shown,
            authorities,
            revoked: None,
        }
    }
}

use Ours::{Different, Refused, Trusted};

const fn case(name: &'static str, etcd: bool, ours: Ours, make: fn(&Files) -> Made) -> Case {
    Case {
        name,
        make,
        etcd,
        ours,
    }
}

const CLIENT: &str = "extendedKeyUsage=clientAuth";
const SERVER: &str = "extendedKeyUsage=serverAuth\nsubjectAltName=IP:127.0.0.1";
const AUTHORITY: &str = "basicConstraints=critical,CA:TRUE\nkeyUsage=keyCertSign,cRLSign";
const EXPIRED: [&str; 2] = ["20000101000000Z", "20010101000000Z"];
const EARLY: [&str; 2] = ["20900101000000Z", "20910101000000Z"];

fn with(extensions: &str) -> Signing<'_> {
    Signing {
        extensions,
        ..Signing::default()
    }
}

/// One that `ca` has signed.
fn signed(files: &Files, kind: &str, signing: Signing<'_>) -> Made {
    let authority = files.self_signed("ca", "authority", "");
    Made::new(files.signed("shown", kind, "ca", signing), authority.cert)
}

/// One of `middle`, which `ca` has signed, without the certificate of `middle`.
fn below(files: &Files) -> Made {
    let authority = files.self_signed("ca", "authority", "");
    let _ = files.signed("middle", P256, "ca", with(AUTHORITY));
    Made::new(
        files.signed("shown", P256, "middle", with(CLIENT)),
        authority.cert,
    )
}

fn chained(files: &Files) -> Made {
    let mut made = below(files);
    let middle = files.path("middle.pem");
    made.shown.cert = files.joined("chain.pem", &[&made.shown.cert, &middle]);
    made
}

/// One of an authority that was made with more arguments.
fn signed_by(files: &Files, more: &str, signing: Signing<'_>) -> Made {
    let authority = files.self_signed("ca", "authority", more);
    Made::new(
        files.signed("shown", "rsa:2048", "ca", signing),
        authority.cert,
    )
}

/// The certificates of etcd's members and clients in a cluster that kubeadm made.
fn kubeadm(files: &Files, purposes: &str) -> Made {
    let authority = "-addext keyUsage=critical,digitalSignature,keyEncipherment,keyCertSign -addext subjectAltName=DNS:etcd-ca";
    let usage = "keyUsage=critical,digitalSignature,keyEncipherment";
    let names = "subjectAltName=DNS:localhost,DNS:node-1,IP:127.0.0.1,IP:::1";
    let extensions = format!(
        "{usage}\nbasicConstraints=critical,CA:FALSE\nauthorityKeyIdentifier=keyid\nextendedKeyUsage={purposes}\n{names}"
    );
    let subject = Some("/O=system:masters/CN=kube-apiserver-etcd-client");
    signed_by(
        files,
        authority,
        Signing {
            subject,
            ..with(&extensions)
        },
    )
}

/// As cert-manager makes them: without a subject, and so with names that are critical.
fn cert_manager(files: &Files) -> Made {
    let extensions = "keyUsage=critical,digitalSignature,keyEncipherment\nbasicConstraints=critical,CA:FALSE\n\
                      subjectAltName=critical,DNS:etcd.default.svc,IP:127.0.0.1";
    let subject = Some("/");
    signed_by(
        files,
        "",
        Signing {
            subject,
            ..with(extensions)
        },
    )
}

/// As cfssl makes them, with its profile for members.
fn cfssl(files: &Files) -> Made {
    let extensions = "keyUsage=critical,digitalSignature,keyEncipherment\nextendedKeyUsage=serverAuth,clientAuth\n\
                      basicConstraints=critical,CA:FALSE\nsubjectKeyIdentifier=hash\nsubjectAltName=DNS:member,IP:127.0.0.1";
    let subject = Some("/C=DE/L=Here/O=Example/OU=Store/CN=member");
    signed_by(
        files,
        "",
        Signing {
            subject,
            ..with(extensions)
        },
    )
}

/// Two keys under the name of one authority, both trusted; `ca` signs.
fn renewed(files: &Files, extensions: &str) -> Made {
    let mut made = signed(files, P256, with(extensions));
    let other = files.self_signed("renewed", "authority", "");
    made.authorities = files.joined("both.pem", &[&other.cert, &made.authorities]);
    made
}

fn revoked(mut made: Made, list: PathBuf) -> Made {
    made.revoked = Some(list);
    made
}

/// Shown by clients, to a server that asks for certificates.
pub(crate) const CLIENTS: &[Case] = &[
    case("of kubeadm", true, Trusted, |files| {
        kubeadm(files, "clientAuth")
    }),
    case("of cert-manager", true, Trusted, cert_manager),
    case("of cfssl", true, Trusted, cfssl),
    case("signed, for clients", true, Trusted, |files| {
        signed(files, P256, with(CLIENT))
    }),
    case("version 1", true, Trusted, |files| {
        signed(files, P256, with(""))
    }),
    case("no purposes", true, Trusted, |files| {
        signed(files, P256, with("keyUsage=digitalSignature"))
    }),
    case("any purpose", true, Trusted, |files| {
        signed(files, P256, with("extendedKeyUsage=anyExtendedKeyUsage"))
    }),
    case(
        "for servers only",
        false,
        Refused("extendedKeyUsage=clientAuth"),
        |files| signed(files, P256, with(SERVER)),
    ),
    case("RSA of 2048 bits", true, Trusted, |files| {
        signed(files, "rsa:2048", with(CLIENT))
    }),
    case(
        "RSA of 1024 bits",
        true,
        Different("an RSA key of 1024 bits", "RSA keys below 2048 bits"),
        |files| signed(files, "rsa:1024", with(CLIENT)),
    ),
    case("Ed25519", true, Trusted, |files| {
        signed(files, "ed25519", with(CLIENT))
    }),
    case(
        "P-521",
        true,
        Different("a key on the curve P-521", "the curve P-521"),
        |files| signed(files, "ec -pkeyopt ec_paramgen_curve:P-521", with(CLIENT)),
    ),
    case(
        "of an authority on P-521",
        true,
        Different("has a key on the curve P-521", "the curve P-521"),
        |files| {
            let more = "-newkey ec -pkeyopt ec_paramgen_curve:P-521";
            signed_by(files, more, with(CLIENT))
        },
    ),
    case(
        "signed with SHA-512 on P-256",
        true,
        Different("sign it with SHA-256", "ECDSA with SHA-512"),
        |files| {
            let digest = Some("sha512");
            signed(
                files,
                P256,
                Signing {
                    digest,
                    ..with(CLIENT)
                },
            )
        },
    ),
    case(
        "self-signed, the file of authorities itself",
        true,
        Trusted,
        |files| {
            let shown = files.self_signed("shown", "root", "");
            Made::new(shown.clone(), shown.cert)
        },
    ),
    case(
        "self-signed, somebody else's",
        false,
        Refused("UnknownIssuer"),
        |files| {
            let shown = files.self_signed("shown", "root", "");
            Made::new(shown, files.self_signed("ca", "authority", "").cert)
        },
    ),
    case("marked as an authority", true, Trusted, |files| {
        signed(files, P256, with("basicConstraints=CA:TRUE"))
    }),
    case(
        "of an authority with the same name",
        false,
        Refused("BadSignature"),
        |files| {
            let made = signed(files, P256, with(CLIENT));
            Made::new(made.shown, files.self_signed("other", "authority", "").cert)
        },
    ),
    case(
        "signed by a plain certificate that is trusted",
        false,
        Refused("is not allowed to sign certificates"),
        |files| {
            let _ = files.self_signed("ca", "authority", "");
            let _ = files.signed("plain", P256, "ca", with("basicConstraints=CA:FALSE"));
            let shown = files.signed("shown", P256, "plain", with(CLIENT));
            Made::new(shown, files.path("plain.pem"))
        },
    ),
    case(
        "an extension that is critical and unknown",
        false,
        Refused("UnsupportedCriticalExtension"),
        |files| signed(files, P256, with("1.2.3.4=critical,ASN1:NULL")),
    ),
    case("expired", false, Refused("certificate expired"), |files| {
        let validity = Some(EXPIRED);
        signed(
            files,
            P256,
            Signing {
                validity,
                ..with(CLIENT)
            },
        )
    }),
    case("not yet valid", false, Refused("not valid yet"), |files| {
        let validity = Some(EARLY);
        signed(
            files,
            P256,
            Signing {
                validity,
                ..with(CLIENT)
            },
        )
    }),
    case("chain in one file", true, Trusted, chained),
    case(
        "chain without its middle",
        false,
        Refused("UnknownIssuer"),
        below,
    ),
    case(
        "authority with a new key, signed with the old one",
        true,
        Trusted,
        |files| renewed(files, CLIENT),
    ),
    case("not in the list", true, Trusted, |files| {
        revoked(
            signed(files, P256, with(CLIENT)),
            files.revoke("ca", &[], "numbered"),
        )
    }),
    case("revoked", false, Refused("Revoked"), |files| {
        revoked(
            signed(files, P256, with(CLIENT)),
            files.revoke("ca", &["shown"], "numbered"),
        )
    }),
    case(
        "revoked, in a list that says where it is",
        false,
        Refused("Revoked"),
        |files| {
            revoked(
                signed(files, P256, with(CLIENT)),
                files.revoke("ca", &["shown"], "pointed"),
            )
        },
    ),
    case("revoked, version 1", false, Refused("Revoked"), |files| {
        revoked(
            signed(files, P256, with("")),
            files.revoke("ca", &["shown"], "numbered"),
        )
    }),
    case(
        "revoked, by an authority that has a new key",
        false,
        Refused("Revoked"),
        |files| {
            let made = renewed(files, CLIENT);
            revoked(made, files.revoke("renewed", &["shown"], "numbered"))
        },
    ),
    case(
        "not in the list of an authority that has a new key",
        true,
        Trusted,
        |files| {
            let made = renewed(files, CLIENT);
            revoked(made, files.revoke("renewed", &[], "pointed"))
        },
    ),
    case(
        "the one above it is revoked",
        false,
        Refused("Revoked"),
        |files| revoked(chained(files), files.revoke("ca", &["middle"], "numbered")),
    ),
    // etcd reads DER of version 2 only, and lets nobody in with another file.
    case("revoked, in PEM", false, Refused("Revoked"), |files| {
        let made = signed(files, P256, with(CLIENT));
        let _ = files.revoke("ca", &["shown"], "numbered");
        revoked(made, files.path("ca.crl.pem"))
    }),
    case("not in the list, in PEM", false, Trusted, |files| {
        let made = signed(files, P256, with(CLIENT));
        let _ = files.revoke("ca", &[], "numbered");
        revoked(made, files.path("ca.crl.pem"))
    }),
    case(
        "revoked, in a list of version 1",
        false,
        Refused("Revoked"),
        |files| {
            revoked(
                signed(files, P256, with(CLIENT)),
                files.revoke("ca", &["shown"], ""),
            )
        },
    ),
    case(
        "authorities with Windows' ends of lines",
        true,
        Trusted,
        |files| {
            let mut made = signed(files, P256, with(CLIENT));
            made.authorities = windows(files, &made.authorities);
            made
        },
    ),
    // etcd finds no authority behind the mark, and takes a key for a broken certificate.
    case(
        "authorities behind a byte-order mark",
        false,
        Trusted,
        |files| {
            let mut made = signed(files, P256, with(CLIENT));
            made.authorities = marked(files, &made.authorities);
            made
        },
    ),
    case("authorities beside a key", false, Trusted, |files| {
        let mut made = signed(files, P256, with(CLIENT));
        made.authorities = files.joined("beside", &[&files.path("ca.key"), &made.authorities]);
        made
    }),
];

fn windows(files: &Files, file: &Path) -> PathBuf {
    let text = fs::read_to_string(file).unwrap().replace('\n', "\r\n");
    files.written("windows", text.as_bytes())
}

fn marked(files: &Files, file: &Path) -> PathBuf {
    let text = fs::read_to_string(file).unwrap();
    files.written("marked", format!("\u{feff}{text}").as_bytes())
}

/// Shown by servers, to clients that know the authority.
pub(crate) const SERVERS: &[Case] = &[
    case("of kubeadm", true, Trusted, |files| {
        kubeadm(files, "serverAuth,clientAuth")
    }),
    case("of cert-manager", true, Trusted, cert_manager),
    case("of cfssl", true, Trusted, cfssl),
    case("signed, for an address", true, Trusted, |files| {
        signed(files, P256, with(SERVER))
    }),
    case(
        "self-signed, the file of authorities itself",
        true,
        Trusted,
        |files| {
            let shown = files.self_signed("shown", "root", &format!("-addext {HERE}"));
            Made::new(shown.clone(), shown.cert)
        },
    ),
    case(
        "only a common name",
        false,
        Refused("not valid for name"),
        |files| signed(files, P256, with("extendedKeyUsage=serverAuth")),
    ),
    case("version 1", false, Refused("not valid for name"), |files| {
        signed(files, P256, with(""))
    }),
    case(
        "for another host",
        false,
        Refused("not valid for name"),
        |files| signed(files, P256, with("subjectAltName=DNS:db.example.org")),
    ),
    case(
        "for clients only",
        false,
        Refused("extendedKeyUsage=serverAuth"),
        |files| signed(files, P256, with(&format!("{CLIENT}\n{HERE}"))),
    ),
    case("expired", false, Refused("certificate expired"), |files| {
        let validity = Some(EXPIRED);
        signed(
            files,
            P256,
            Signing {
                validity,
                ..with(SERVER)
            },
        )
    }),
    case("not yet valid", false, Refused("not valid yet"), |files| {
        let validity = Some(EARLY);
        signed(
            files,
            P256,
            Signing {
                validity,
                ..with(SERVER)
            },
        )
    }),
    case(
        "P-521",
        true,
        Different("a key on the curve P-521", "the curve P-521"),
        |files| signed(files, "ec -pkeyopt ec_paramgen_curve:P-521", with(SERVER)),
    ),
    case(
        "RSA of 1024 bits",
        true,
        Different("an RSA key of 1024 bits", "RSA keys below 2048 bits"),
        |files| signed(files, "rsa:1024", with(SERVER)),
    ),
    case(
        "files with Windows' ends of lines",
        true,
        Trusted,
        |files| {
            let mut made = signed(files, P256, with(SERVER));
            made.shown.cert = windows(files, &made.shown.cert);
            made
        },
    ),
    // etcd finds nothing behind the mark, and ends.
    case("files with a byte-order mark", false, Trusted, |files| {
        let mut made = signed(files, P256, with(SERVER));
        made.shown.key = marked(files, &made.shown.key);
        made
    }),
    case(
        "all in one file, with text between",
        true,
        Trusted,
        |files| {
            let made = signed(files, P256, with(SERVER));
            let text = files.written("text", b"Bag Attributes\n    friendlyName: etcd\n");
            let KeyPairFiles { cert, key } = &made.shown;
            let all = files.joined("all", &[&text, cert, &text, &made.authorities, &text, key]);
            let (cert, key) = (all.clone(), all);
            Made::new(KeyPairFiles { cert, key }, made.authorities)
        },
    ),
];
