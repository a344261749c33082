//! The parts of a certificate, read without a judgement: also of those that `webpki` refuses to read.

use std::fmt;

use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};
use x509_cert::der::asn1::ObjectIdentifier;
use x509_cert::der::{self, AnyRef, Decode, Encode, Reader, Tag, TagNumber, Tagged};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, KeyUsage};
use x509_cert::name::Name;
use x509_cert::time::Time;

const fn oid(text: &str) -> ObjectIdentifier {
    ObjectIdentifier::new_unwrap(text)
}

const KEY_USAGE: ObjectIdentifier = oid("2.5.29.15");
const BASIC_CONSTRAINTS: ObjectIdentifier = oid("2.5.29.19");
const PURPOSES: ObjectIdentifier = oid("2.5.29.37");

const RSA: ObjectIdentifier = oid("1.2.840.113549.1.1.1");
const ED25519: ObjectIdentifier = oid("1.3.101.112");
const ELLIPTIC: ObjectIdentifier = oid("1.2.840.10045.2.1");
const P256: ObjectIdentifier = oid("1.2.840.10045.3.1.7");
const P384: ObjectIdentifier = oid("1.3.132.0.34");
const P521: ObjectIdentifier = oid("1.3.132.0.35");

/// Bits of RSA keys that `ring` takes.
const RSA_BITS: std::ops::RangeInclusive<usize> = 2_048..=8_192;

/// The version field of version 3, which counts from zero.
const VERSION_3: &[u8] = &[2, 1, 2];

/// See the module.
pub(super) struct Parts<'a> {
    der: &'a [u8],
    /// All that the issuer has signed.
    signed: AnyRef<'a>,
    /// The algorithm, and the signature.
    signature: [AnyRef<'a>; 2],
    is_version_3: bool,
    /// Number, algorithm, issuer, validity, subject and key.
    fields: [AnyRef<'a>; 6],
    extensions: Vec<Extension>,
}

/// The items of a sequence.
pub(super) fn items(sequence: AnyRef<'_>) -> der::Result<Vec<AnyRef<'_>>> {
    sequence.sequence(|reader| {
        let mut items = Vec::new();
        while !reader.is_finished() {
            items.push(AnyRef::decode(reader)?);
        }
        Ok(items)
    })
}

/// A name as text, which is the same for all ways to write its letters.
pub(super) fn name(field: AnyRef<'_>) -> String {
    let name = field.to_der().and_then(|der| Name::from_der(&der));
    name.map_or_else(|_| format!("{field:?}"), |name| name.to_string())
}

/// A number without the zeros before it.
pub(super) fn number(field: AnyRef<'_>) -> &[u8] {
    let bytes = field.value();
    &bytes[bytes.iter().take_while(|byte| **byte == 0).count()..]
}

impl<'a> Parts<'a> {
    /// None for something that is no certificate.
    pub(super) fn read(der: &'a CertificateDer<'_>) -> Option<Self> {
        let all: [AnyRef<'_>; 3] = items(AnyRef::from_der(der).ok()?).ok()?.try_into().ok()?;
        let [signed, algorithm, signature] = all;
        let context = |number| Tag::ContextSpecific {
            constructed: true,
            number: TagNumber(number),
        };
        let mut fields = items(signed).ok()?;
        let version = fields.first()?.tag() == context(0);
        let version = version.then(|| fields.remove(0));
        let rest = (fields.len() >= 6).then(|| fields.split_off(6))?;
        let extensions = rest.iter().find(|item| item.tag() == context(3));
        let extensions = extensions.map(|item| Vec::from_der(item.value()));
        Some(Self {
            der,
            signed,
            signature: [algorithm, signature],
            is_version_3: version.is_some_and(|version| version.value() == VERSION_3),
            fields: fields.try_into().ok()?,
            extensions: extensions.transpose().ok()?.unwrap_or_default(),
        })
    }

    /// Its number, without leading zeros.
    pub(super) fn number(&self) -> &'a [u8] {
        number(self.fields[0])
    }

    pub(super) fn issuer(&self) -> String {
        name(self.fields[2])
    }

    pub(super) fn subject(&self) -> String {
        name(self.fields[4])
    }

    pub(super) fn subject_name(&self) -> Option<Name> {
        Name::from_der(&self.fields[4].to_der().ok()?).ok()
    }

    /// From when to when it is good.
    pub(super) fn validity(&self) -> Option<[Time; 2]> {
        let times: [AnyRef<'_>; 2] = items(self.fields[3]).ok()?.try_into().ok()?;
        let [from, until] = times.map(|time| Time::from_der(&time.to_der().ok()?).ok());
        Some([from?, until?])
    }

    /// An extension: none when it is not there, an error when it cannot be read.
    pub(super) fn extension<T>(&self, id: ObjectIdentifier) -> der::Result<Option<T>>
    where
        T: for<'b> Decode<'b, Error = der::Error>,
    {
        let found = self.extensions.iter().find(|found| found.extn_id == id);
        found
            .map(|found| T::from_der(found.extn_value.as_bytes()))
            .transpose()
    }

    /// Its extended key usages; empty for all.
    pub(super) fn purposes(&self) -> Vec<ObjectIdentifier> {
        let purposes = self.extension(PURPOSES);
        // One that cannot be read is good for nothing.
        let purposes = purposes.unwrap_or_else(|_| Some(ExtendedKeyUsage(vec![PURPOSES])));
        purposes.map_or_else(Vec::new, |purposes| purposes.0)
    }

    fn is_authority(&self) -> bool {
        let constraints = self.extension::<BasicConstraints>(BASIC_CONSTRAINTS);
        constraints.is_ok_and(|constraints| constraints.is_some_and(|found| found.ca))
    }

    /// Whether its key may sign certificates. As in Go: before version 3 nothing could say so.
    pub(super) fn may_sign(&self) -> bool {
        let usage = self.extension::<KeyUsage>(KEY_USAGE);
        !self.is_version_3
            || self.is_authority()
                && usage.is_ok_and(|usage| usage.is_none_or(|usage| usage.key_cert_sign()))
    }

    /// Why its key is of no use here, and what to do; to be read after "it has".
    pub(super) fn key_problem(&self) -> Option<String> {
        const CURE: &str = "use ECDSA on P-256 or P-384, RSA of 2048 bits or more, or Ed25519";
        let key = items(self.fields[5]).ok()?;
        let algorithm = items(*key.first()?).ok()?;
        let kind: ObjectIdentifier = algorithm.first()?.decode_as().ok()?;
        let found = match kind {
            ED25519 => return None,
            RSA => {
                // Behind the number of bits that are not used.
                let public = items(AnyRef::from_der(key.get(1)?.value().get(1..)?).ok()?).ok()?;
                let modulus = number(*public.first()?);
                let bits = modulus.len() * 8 - modulus.first()?.leading_zeros() as usize;
                if RSA_BITS.contains(&bits) {
                    return None;
                }
                format!("an RSA key of {bits} bits")
            }
            ELLIPTIC => match algorithm.get(1)?.decode_as::<ObjectIdentifier>().ok()? {
                P256 | P384 => return None,
                P521 => "a key on the curve P-521".to_owned(),
                other => format!("a key on the curve {other}"),
            },
            other => format!("a key of type {other}"),
        };
        Some(format!("{found}, which is not supported: {CURE}"))
    }

    /// The certificate in a form in which `webpki` takes it for an end entity.
    ///
    /// That library refuses version 1, and certificates that may sign others. Go takes both, and so do we: neither the
    /// version nor the right to sign says anything of the owner's name, and with that right the owner can make any certificate
    /// of this kind anyway. Everything else stays as it was signed: names, validity, purposes, and unknown extensions
    /// that are critical. [`Readable::algorithms`] sees to it that the signature is still verified over the original.
    pub(super) fn readable(&self) -> Readable {
        let made = match self.is_version_3 && !self.is_authority() {
            true => None,
            false => self.rewrite().ok(),
        };
        let made = made.unwrap_or_else(|| (self.der.to_vec(), Vec::new(), Vec::new()));
        let (der, rewritten, original) = made;
        Readable {
            der: der.into(),
            rewritten,
            original,
        }
    }

    fn rewrite(&self) -> der::Result<(Vec<u8>, Vec<u8>, Vec<u8>)> {
        let explicit = |number, content: &[u8]| {
            let number = TagNumber(number);
            let constructed = true;
            let tag = Tag::ContextSpecific {
                constructed,
                number,
            };
            AnyRef::new(tag, content)?.to_der()
        };
        let mut signed = explicit(0, VERSION_3)?;
        for field in &self.fields {
            field.encode_to_vec(&mut signed)?;
        }
        let extensions = self.extensions.iter();
        let extensions: Vec<_> = extensions
            .filter(|extension| extension.extn_id != BASIC_CONSTRAINTS)
            .cloned()
            .collect();
        if !extensions.is_empty() {
            signed.extend(explicit(3, &extensions.to_der()?)?);
        }
        let rewritten = AnyRef::new(Tag::Sequence, &signed)?.to_der()?;
        let mut all = rewritten.clone();
        for part in &self.signature {
            part.encode_to_vec(&mut all)?;
        }
        let der = AnyRef::new(Tag::Sequence, &all)?.to_der()?;
        Ok((der, rewritten, self.signed.to_der()?))
    }
}

/// See [`Parts::readable`].
pub(super) struct Readable {
    pub(super) der: CertificateDer<'static>,
    /// The signed part of `der`; empty when nothing was changed.
    rewritten: Vec<u8>,
    /// The part that the issuer has signed.
    original: Vec<u8>,
}

impl Readable {
    /// The same algorithms, which verify the signature of this certificate over its original.
    pub(super) fn algorithms<'a>(
        &'a self,
        algorithms: &[&'a dyn SignatureVerificationAlgorithm],
    ) -> Vec<Original<'a>> {
        let with = |algorithm: &&'a dyn SignatureVerificationAlgorithm| Original {
            algorithm: *algorithm,
            certificate: self,
        };
        algorithms.iter().map(with).collect()
    }
}

/// See [`Readable::algorithms`].
pub(super) struct Original<'a> {
    algorithm: &'a dyn SignatureVerificationAlgorithm,
    certificate: &'a Readable,
}

impl fmt::Debug for Original<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.algorithm.fmt(f)
    }
}

impl SignatureVerificationAlgorithm for Original<'_> {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let message = match message == self.certificate.rewritten {
            true => &self.certificate.original,
            false => message,
        };
        self.algorithm
            .verify_signature(public_key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }
}
