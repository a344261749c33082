//! The messages, services and descriptors of the .proto files are generated and committed, so that a build needs no .proto compiler.
//! `UPDATE=1 cargo test --workspace --test repo generated` regenerates them.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use prost::Message;
use protox::prost_reflect::prost_types::FileDescriptorSet;

/// Messages need only prost, services also tonic.
const FOLDERS: [&str; 3] = [
    "proto/src/messages",
    "etcd/src/pb/services",
    "ranges/src/services",
];
const TRANSPORT_FOLDERS: [&str; 2] = ["src/transport/pb/messages", "src/transport/pb/services"];
/// Its services are in the last of `FOLDERS`.
const RANGED: &str = "ranged.proto";
const PROTO_FILES: [&str; 12] = [
    "auth.proto",
    "kv.proto",
    "rpc.proto",
    "lock.proto",
    "election.proto",
    "health.proto",
    "consul.proto",
    "command.proto",
    "range.proto",
    RANGED,
    "peer.proto",
    "backup.proto",
];
/// Messages with passwords or tokens: `proto/src/lib.rs` has a `Debug` for each that leaves those out.
const SECRET: [&str; 6] = [
    ".authpb.User",
    ".etcdserverpb.AuthenticateRequest",
    ".etcdserverpb.AuthenticateResponse",
    ".etcdserverpb.AuthUserAddRequest",
    ".etcdserverpb.AuthUserChangePasswordRequest",
    ".flotilla.AssignToken",
];

/// Splits .proto files into their messages and their services.
fn split(files: &FileDescriptorSet) -> [FileDescriptorSet; 2] {
    let (mut messages, mut services) = (files.clone(), files.clone());
    for file in &mut messages.file {
        file.service.clear();
    }
    for file in &mut services.file {
        file.message_type.clear();
        file.enum_type.clear();
    }
    [messages, services]
}

fn generate_transport(protos: &Path, dir: &Path) {
    let files = protox::compile(["transport.proto"], [protos]).unwrap();
    for (folder, files) in TRANSPORT_FOLDERS.into_iter().zip(split(&files)) {
        let dir = dir.join(folder);
        fs::create_dir_all(&dir).unwrap();
        let builder = tonic_prost_build::configure().bytes(".").out_dir(dir);
        builder.compile_fds(files).unwrap();
    }
}

fn generate_server(protos: &Path, dir: &Path) {
    let mut descriptors = protox::compile(PROTO_FILES, [protos]).unwrap();
    let [messages, mut services] = split(&descriptors);
    let mut ranged = services.clone();
    ranged.file.retain(|file| file.name() == RANGED);
    services.file.retain(|file| file.name() != RANGED);
    for (folder, files) in FOLDERS.into_iter().zip([messages, services, ranged]) {
        let codec = match folder == FOLDERS[2] {
            true => "tonic_prost::ProstCodec",
            false => "crate::codec::SizedCodec",
        };
        let dir = dir.join(folder);
        fs::create_dir_all(&dir).unwrap();
        let builder = tonic_prost_build::configure()
            .bytes(".")
            // Equal records have equal bytes.
            .btree_map(".flotilla.consul")
            .skip_debug(SECRET)
            // Written by hand, for speed.
            .extern_path(".mvccpb.KeyValue", "crate::mvccpb::KeyValue")
            // The library's public traits name it, also in a build without this package's messages.
            .extern_path(".flotilla.v1.AffectedRange", "crate::v1::AffectedRange")
            .codec_path(codec)
            // A new method must not break other implementations of a released service.
            .generate_default_stubs(folder == FOLDERS[2])
            .out_dir(dir);
        builder.compile_fds(files).unwrap();
    }
    // Comments, and where each line comes from, would be most of this file.
    for file in &mut descriptors.file {
        file.source_code_info = None;
    }
    let path = dir.join(FOLDERS[0]).join("descriptors.bin");
    fs::write(path, descriptors.encode_to_vec()).unwrap();
}

/// The files in the folders of `dir`, by their paths from there.
fn names(dir: &Path, folders: &[&str]) -> BTreeSet<PathBuf> {
    let names = |folder| {
        let entries = fs::read_dir(dir.join(folder)).unwrap();
        entries.map(move |entry| Path::new(folder).join(entry.unwrap().file_name()))
    };
    folders.iter().flat_map(names).collect()
}

fn compare(package: &str, folders: &[&str], generate: fn(&Path, &Path)) {
    let (fresh, committed) = (
        tempfile::tempdir().unwrap(),
        crate::workspace().join(package),
    );
    generate(&committed.join("proto"), fresh.path());
    let update = std::env::var_os("UPDATE").is_some();
    for name in &names(fresh.path(), folders) | &names(&committed, folders) {
        let path = committed.join(&name);
        let expected = fs::read(fresh.path().join(&name)).ok();
        match expected {
            _ if expected == fs::read(&path).ok() => {}
            _ if !update => panic!("{}: UPDATE=1 regenerates it", path.display()),
            Some(content) => fs::write(path, content).unwrap(),
            None => fs::remove_file(path).unwrap(),
        }
    }
}

#[test]
fn server_code_is_what_the_proto_files_generate() {
    compare("kv-server", &FOLDERS, generate_server);
}

#[test]
fn transport_code_is_what_the_proto_file_generates() {
    compare("multiraft", &TRANSPORT_FOLDERS, generate_transport);
}
