//! Generates the arguments of a host call from its WIT types, following the canonical ABI.

use wit_parser::abi::{FlatTypes, WasmType};
use wit_parser::{Handle, Resolve, SizeAlign, Type, TypeDefKind, WorldId};

/// The address of the data that all strings and byte lists share. See `guest.wat` for the memory layout.
const TEXT: usize = 0x1_0000;
const TEXT_BYTES: usize = 4 << 20;
/// The address of the lists of other elements, and the space for each.
const LISTS: usize = TEXT + TEXT_BYTES;
const LIST_BYTES: usize = 1 << 20;

/// How large the arguments of a call are.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sizes {
    pub(super) name: &'static str,
    string: usize,
    bytes: usize,
    elements: usize,
    number: i64,
}

/// The medium sizes are just below most limits, so that the host accepts and stores the data.
pub(super) const SIZES: [Sizes; 6] = [
    Sizes { name: "small", string: 8, bytes: 8, elements: 1, number: 1 },
    Sizes { name: "medium values", string: 8, bytes: 60_000, elements: 1, number: 60_000 },
    Sizes { name: "medium strings", string: 60_000, bytes: 8, elements: 1, number: 1 },
    Sizes { name: "long lists", string: 8, bytes: 8, elements: usize::MAX, number: 1 << 30 },
    Sizes { name: "huge values", string: 8, bytes: TEXT_BYTES, elements: usize::MAX, number: -1 },
    Sizes { name: "huge strings", string: TEXT_BYTES, bytes: 8, elements: usize::MAX, number: 1 },
];

/// One flattened argument.
#[derive(Debug)]
pub(super) enum Value {
    Number(i64),
    Own(String),
    Borrow(String),
}

/// The flattened arguments of one call.
#[derive(Debug, Default)]
pub(super) struct Arguments {
    pub(super) values: Vec<Value>,
    /// The lists that `values` point to.
    pub(super) lists: Vec<List>,
}

/// A list whose elements are all the same. Fields that are not listed are zero.
#[derive(Debug)]
pub(super) struct List {
    pub(super) address: usize,
    pub(super) element_bytes: usize,
    pub(super) length: usize,
    /// The offset and value of each 32-bit field.
    pub(super) fields: Vec<(usize, Value)>,
}

pub(super) struct Generator<'a> {
    pub(super) resolve: &'a Resolve,
    pub(super) world: WorldId,
    pub(super) layout: &'a SizeAlign,
    pub(super) sizes: Sizes,
}

impl Generator<'_> {
    /// Appends a value of type `ty`. Variants take their last case, which usually carries a string.
    pub(super) fn lower(&self, ty: &Type, out: &mut Arguments) {
        let number = |value: usize| Value::Number(value as i64);
        let id = match ty {
            Type::Id(id) => *id,
            Type::String => return out.values.extend([TEXT, self.sizes.string].map(number)),
            Type::Bool => return out.values.push(number(1)),
            _ => return out.values.push(Value::Number(self.sizes.number)),
        };
        let start = out.values.len();
        let mut payloads = Vec::new();
        match &self.resolve.types[id].kind {
            TypeDefKind::Type(inner) => self.lower(inner, out),
            TypeDefKind::Record(record) => record.fields.iter().for_each(|field| self.lower(&field.ty, out)),
            TypeDefKind::Tuple(tuple) => tuple.types.iter().for_each(|ty| self.lower(ty, out)),
            TypeDefKind::List(Type::U8) => out.values.extend([TEXT, self.sizes.bytes].map(number)),
            TypeDefKind::List(element) => self.lower_list(element, out),
            TypeDefKind::Handle(Handle::Own(id)) => out.values.push(Value::Own(self.name(*id))),
            TypeDefKind::Handle(Handle::Borrow(id)) => out.values.push(Value::Borrow(self.name(*id))),
            // The first two are `create` and `directory` for open flags, and `read` and `write` for descriptors.
            TypeDefKind::Flags(flags) => out.values.push(number(if flags.flags.len() > 4 { 3 } else { 1 })),
            TypeDefKind::Enum(_) => out.values.push(number(0)),
            TypeDefKind::Option(inner) => payloads = vec![None, Some(*inner)],
            TypeDefKind::Result(result) => payloads = vec![result.ok, result.err],
            TypeDefKind::Variant(variant) => payloads = variant.cases.iter().map(|case| case.ty).collect(),
            other => panic!("no arguments can be generated for {other:?}"),
        }
        if let Some(payload) = payloads.last() {
            out.values.push(number(payloads.len() - 1));
            payload.iter().for_each(|ty| self.lower(ty, out));
            let mut storage = [WasmType::I32; Resolve::MAX_FLAT_PARAMS];
            let mut flat = FlatTypes::new(&mut storage);
            assert!(self.resolve.push_flat(self.world, ty, &mut flat));
            out.values.resize_with(start + flat.to_vec().len(), || number(0));
        }
    }

    fn lower_list(&self, element: &Type, out: &mut Arguments) {
        let address = LISTS + out.lists.len() * LIST_BYTES;
        let element_bytes = self.layout.size(element).size_wasm32();
        let length = self.sizes.elements.min(LIST_BYTES / element_bytes);
        let mut list = List { address, element_bytes, length, fields: Vec::new() };
        self.store(element, 0, &mut list.fields);
        out.values.extend([address, length].map(|value| Value::Number(value as i64)));
        out.lists.push(list);
    }

    /// Lists the strings, byte lists and handles of a list element.
    fn store(&self, ty: &Type, at: usize, fields: &mut Vec<(usize, Value)>) {
        let kind = if let Type::Id(id) = ty { Some(&self.resolve.types[*id].kind) } else { None };
        let parts = match kind {
            Some(TypeDefKind::Type(inner)) => vec![*inner],
            Some(TypeDefKind::Tuple(tuple)) => tuple.types.clone(),
            Some(TypeDefKind::Record(record)) => record.fields.iter().map(|field| field.ty).collect(),
            Some(TypeDefKind::Option(_)) => Vec::new(),
            None | Some(TypeDefKind::List(Type::U8) | TypeDefKind::Handle(_)) => {
                let mut lowered = Arguments::default();
                self.lower(ty, &mut lowered);
                return fields.extend((at..).step_by(4).zip(lowered.values));
            }
            Some(other) => panic!("no list elements can be generated for {other:?}"),
        };
        for (offset, part) in self.layout.field_offsets(&parts) {
            self.store(part, at + offset.size_wasm32(), fields);
        }
    }

    /// The name of a resource where it is defined.
    fn name(&self, id: wit_parser::TypeId) -> String {
        match &self.resolve.types[id].kind {
            TypeDefKind::Type(Type::Id(original)) => self.name(*original),
            _ => self.resolve.types[id].name.clone().unwrap(),
        }
    }
}
