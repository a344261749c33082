//! Certificates, keys and lists as `openssl` makes them, by its commands.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use multiraft::tls::KeyPairFiles;

/// Arguments for a key on the usual curve.
pub(crate) const P256: &str = "ec -pkeyopt ec_paramgen_curve:P-256";
/// For a certificate for 127.0.0.1.
pub(crate) const HERE: &str = "subjectAltName=IP:127.0.0.1";

/// Whether there is one that is new enough.
pub(crate) fn is_there() -> bool {
    let version = Command::new("openssl").arg("version").output();
    version.is_ok_and(|version| version.stdout.starts_with(b"OpenSSL 3"))
}

/// The directory with the files of one case.
pub(crate) struct Files(pub(crate) PathBuf);

/// How a certificate is signed.
#[derive(Clone, Copy, Default)]
pub(crate) struct Signing<'a> {
    /// Lines of an extension file. Without any the certificate is one of version 1, at least before OpenSSL 3.2.
    pub(crate) extensions: &'a str,
    /// From when to when; a month from now on without.
    pub(crate) validity: Option<[&'a str; 2]>,
    /// As `openssl` takes it; the name of the file without.
    pub(crate) subject: Option<&'a str>,
    /// SHA-256 without.
    pub(crate) digest: Option<&'a str>,
}

impl Files {
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    pub(crate) fn pair(&self, name: &str) -> KeyPairFiles {
        KeyPairFiles {
            cert: self.path(&format!("{name}.pem")),
            key: self.path(&format!("{name}.key")),
        }
    }

    fn run(&self, command: &str) {
        let words = command.split_whitespace();
        let output = Command::new("openssl")
            .args(words)
            .current_dir(&self.0)
            .output()
            .unwrap();
        let told = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "openssl {command}: {told}");
    }

    /// A certificate that signs itself, `NAME.pem`, with its key `NAME.key`. There may be more arguments.
    pub(crate) fn self_signed(&self, name: &str, subject: &str, more: &str) -> KeyPairFiles {
        self.run(&format!(
            "req -x509 -newkey {P256} -nodes -days 30 -subj /CN={subject} -keyout {name}.key -out {name}.pem {more}"
        ));
        self.pair(name)
    }

    /// The database with which `openssl ca` signs as that authority.
    fn database(&self, authority: &str) {
        if self.path(&format!("{authority}.index")).exists() {
            return;
        }
        let config = format!(
            "[ca]\ndefault_ca = this\n[this]\ndatabase = {authority}.index\nnew_certs_dir = .\n\
             rand_serial = yes\ncertificate = {authority}.pem\nprivate_key = {authority}.key\n\
             default_md = sha256\npolicy = any\ndefault_days = 30\ndefault_crl_days = 30\n\
             unique_subject = no\n[any]\ncommonName = optional\n[numbered]\nauthorityKeyIdentifier = keyid\n\
             [pointed]\nissuingDistributionPoint = critical, @point\n[point]\nfullname = URI:http://lists.example.org/1.crl\n"
        );
        fs::write(self.path(&format!("{authority}.conf")), config).unwrap();
        fs::write(self.path(&format!("{authority}.index")), "").unwrap();
    }

    /// A certificate of an authority, `NAME.pem`, for a new key of some kind, `NAME.key`.
    pub(crate) fn signed(
        &self,
        name: &str,
        kind: &str,
        by: &str,
        signing: Signing<'_>,
    ) -> KeyPairFiles {
        let named = format!("/CN={name}");
        let subject = signing.subject.unwrap_or(&named);
        self.run(&format!(
            "req -newkey {kind} -nodes -subj {subject} -keyout {name}.key -out {name}.csr"
        ));
        fs::write(self.path("extensions"), signing.extensions).unwrap();
        let digest = signing.digest.unwrap_or("sha256");
        let Some([from, until]) = signing.validity else {
            let extensions = match signing.extensions {
                "" => "",
                _ => "-extfile extensions",
            };
            self.run(&format!(
                "x509 -req -in {name}.csr -CA {by}.pem -CAkey {by}.key -CAcreateserial -days 30 -{digest} {extensions} -out {name}.pem"
            ));
            return self.pair(name);
        };
        self.database(by);
        self.run(&format!(
            "ca -batch -notext -config {by}.conf -md {digest} -startdate {from} -enddate {until} -extfile extensions -in {name}.csr -out {name}.pem"
        ));
        self.pair(name)
    }

    /// A list of that authority with these certificates. `form` is a section of its configuration, or empty for version 1.
    pub(crate) fn revoke(&self, by: &str, certificates: &[&str], form: &str) -> PathBuf {
        self.database(by);
        for certificate in certificates {
            self.run(&format!("ca -config {by}.conf -revoke {certificate}.pem"));
        }
        let extensions = match form {
            "" => String::new(),
            form => format!("-crlexts {form}"),
        };
        self.run(&format!(
            "ca -config {by}.conf -gencrl {extensions} -out {by}.crl.pem"
        ));
        self.run(&format!("crl -in {by}.crl.pem -outform DER -out {by}.crl"));
        self.path(&format!("{by}.crl"))
    }

    /// Files one behind the other.
    pub(crate) fn joined(&self, name: &str, files: &[&Path]) -> PathBuf {
        let all: Vec<_> = files.iter().map(|file| fs::read(file).unwrap()).collect();
        self.written(name, &all.concat())
    }

    pub(crate) fn written(&self, name: &str, content: &[u8]) -> PathBuf {
        let file = self.path(name);
        fs::write(&file, content).unwrap();
        file
    }
}
