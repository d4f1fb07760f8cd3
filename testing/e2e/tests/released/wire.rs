//! gRPC messages and methods.

use crate::releases;
use prost_types::{DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorProto};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The parts of the protocol that other programs rely on, one line each.
#[derive(Default)]
struct Wire(BTreeSet<String>);

impl Wire {
    /// Reads the `.proto` files in a folder.
    fn read(root: &Path) -> Self {
        let files: Vec<PathBuf> =
            fs::read_dir(root.join("ballast/v1")).unwrap().map(|entry| entry.unwrap().path()).collect();
        let mut wire = Self::default();
        protox::compile(files, [root]).unwrap().file.iter().for_each(|file| wire.file(file));
        wire
    }

    fn file(&mut self, file: &FileDescriptorProto) {
        let package = file.package();
        file.message_type.iter().for_each(|message| self.message(package, message));
        file.enum_type.iter().for_each(|words| self.words(package, words));
        for service in &file.service {
            for method in &service.method {
                let (service, name) = (service.name(), method.name());
                let stream = [method.client_streaming(), method.server_streaming()];
                let types = [method.input_type(), method.output_type()];
                self.0.insert(format!("method {package}.{service}/{name} of {types:?}, streamed {stream:?}"));
            }
        }
    }

    fn message(&mut self, scope: &str, message: &DescriptorProto) {
        let scope = format!("{scope}.{}", message.name());
        for field in &message.field {
            let FieldDescriptorProto { name, type_name, oneof_index, .. } = field;
            let (number, label, kind) = (field.number(), field.label(), field.r#type());
            let one_of = oneof_index.map(|index| message.oneof_decl[index as usize].name());
            self.0.insert(format!(
                "field {scope}.{name:?} = {number}: {label:?} {kind:?} {type_name:?}, one of {one_of:?}"
            ));
        }
        message.nested_type.iter().for_each(|nested| self.message(&scope, nested));
        message.enum_type.iter().for_each(|words| self.words(&scope, words));
    }

    fn words(&mut self, scope: &str, words: &EnumDescriptorProto) {
        let name = words.name();
        self.0.extend(
            words.value.iter().map(|value| format!("word {scope}.{name}.{} = {}", value.name(), value.number())),
        );
    }
}

/// Fields must keep their numbers and types, because other releases read them.
#[test]
fn the_wire_has_what_it_had() {
    let here = Wire::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../../proto/proto"));
    for release in releases() {
        let there = Wire::read(&release.join("proto"));
        assert!(there.0.len() > 100, "{}", there.0.len());
        let gone: Vec<&String> = there.0.difference(&here.0).collect();
        assert!(gone.is_empty(), "{} had {gone:#?}", release.display());
    }
}
