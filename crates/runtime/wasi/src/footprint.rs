//! Estimates the host memory behind a guest's handles.
//!
//! Interfaces that wasmtime implements cannot reserve memory, so the handle table is measured every few host calls.
//! Every handle has a base cost, including those of interfaces that are added later. Types that can hold more must
//! either reserve it themselves or be listed here.

use std::any::Any;

use wasmtime::component::ResourceTable;
use wasmtime_wasi_http::p2::bindings::http::types::{Method, Scheme};
use wasmtime_wasi_http::p2::body::{HostIncomingBody, HostOutgoingBody};
use wasmtime_wasi_http::p2::types::{HostIncomingResponse, HostOutgoingRequest, HostOutgoingResponse};
use wasmtime_wasi_http::{FieldMap, p3};

/// Bytes that a handle costs at least.
const HANDLE_BYTES: usize = 512;
/// Bytes that an HTTP body buffers.
pub(crate) const BODY_CHUNK_BYTES: usize = 64 << 10;
/// Bytes that a header costs besides its name and value.
const HEADER_BYTES: usize = 128;
/// Bytes that a core module's descriptor costs.
const DESCRIPTOR_BYTES: usize = 1024;
/// A large table is measured less often, to bound the average cost of a sample to this many handles.
const HANDLES_PER_SAMPLE: usize = 1024;

/// Decides when to measure a table.
#[derive(Debug, Default)]
pub(crate) struct Footprint {
    samples_to_skip: usize,
}

impl Footprint {
    /// Whether to measure now.
    pub(crate) fn is_due(&mut self) -> bool {
        let is_due = self.samples_to_skip == 0;
        self.samples_to_skip = self.samples_to_skip.saturating_sub(1);
        is_due
    }

    /// Returns the size in bytes of `table`, and of a core module's `descriptors`.
    pub(crate) fn measure(&mut self, table: &mut ResourceTable, descriptors: usize) -> u64 {
        self.samples_to_skip = (table.len() + descriptors) / HANDLES_PER_SAMPLE;
        let handle_bytes: usize =
            table.iter_mut().map(|(_, slot)| HANDLE_BYTES + held_by(slot.entry())).sum();
        (handle_bytes + descriptors * DESCRIPTOR_BYTES) as u64
    }
}

fn held_by(entry: &(dyn Any + Send)) -> usize {
    let body = |has_body: bool| usize::from(has_body) * BODY_CHUNK_BYTES;
    if let Some(fields) = entry.downcast_ref() {
        held_by_fields(fields)
    } else if let Some(request) = entry.downcast_ref::<HostOutgoingRequest>() {
        let method = if let Method::Other(name) = &request.method { Some(name) } else { None };
        let scheme = if let Some(Scheme::Other(name)) = &request.scheme { Some(name) } else { None };
        let strings = [method, scheme, request.authority.as_ref(), request.path_with_query.as_ref()];
        let strings: usize = strings.into_iter().flatten().map(String::len).sum();
        strings + held_by_fields(&request.headers) + body(request.body.is_some())
    } else if let Some(response) = entry.downcast_ref::<HostOutgoingResponse>() {
        held_by_fields(&response.headers) + body(response.body.is_some())
    } else if let Some(response) = entry.downcast_ref::<HostIncomingResponse>() {
        held_by_fields(&response.headers) + body(response.body.is_some())
    } else if let Some(request) = entry.downcast_ref::<p3::Request>() {
        let path = request.path_with_query.as_ref().map_or(0, |path| path.as_str().len());
        let authority = request.authority.as_ref().map_or(0, |authority| authority.as_str().len());
        request.method.as_str().len() + path + authority + held_by_fields(&request.headers)
    } else if let Some(response) = entry.downcast_ref::<p3::Response>() {
        held_by_fields(&response.headers)
    } else {
        body(entry.is::<HostOutgoingBody>() || entry.is::<HostIncomingBody>())
    }
}

fn held_by_fields(fields: &FieldMap) -> usize {
    let sizes = fields.iter().map(|(name, value)| HEADER_BYTES + name.as_str().len() + value.len());
    sizes.sum::<usize>().max(fields.capacity() * HEADER_BYTES)
}
