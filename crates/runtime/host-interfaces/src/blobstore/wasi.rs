//! `wasi:blobstore@0.2.0-draft`.

use wasmtime::component::types::ComponentItem;
use wasmtime::component::{Component, Linker, Resource};
use wasmtime_wasi::p2::{DynInputStream, DynOutputStream};

use super::download::Download;
use super::store::{self, ObjectId};
use super::upload::Upload;
use super::{Collection, Listing, transfer};
use crate::context::HasView;
use crate::{CapabilitiesView, View};

mod generated {
    wasmtime::component::bindgen!({
        path: "wit/wasi-blobstore-0.2.0-draft",
        world: "wasi:blobstore/imports",
        imports: { default: async | trappable },
        with: {
            "wasi:io/streams": wasmtime_wasi::p2::bindings::io::streams,
            "wasi:blobstore/container.container": crate::blobstore::Collection,
            "wasi:blobstore/container.stream-object-names": crate::blobstore::Listing,
            "wasi:blobstore/types.incoming-value": crate::blobstore::download::Download,
            "wasi:blobstore/types.outgoing-value": crate::blobstore::upload::Upload,
        },
    });
}

pub(super) use generated::wasi::blobstore::{blobstore, container, types};

type Outcome<T> = wasmtime::Result<Result<T, String>>;

pub(crate) fn add_to_linker<T: CapabilitiesView>(linker: &mut Linker<T>) -> wasmtime::Result<()> {
    types::add_to_linker::<T, HasView>(linker, T::capabilities)?;
    container::add_to_linker::<T, HasView>(linker, T::capabilities)?;
    blobstore::add_to_linker::<T, HasView>(linker, T::capabilities)
}

/// Whether a component uses `wasi:blobstore` without importing `outgoing-value.finish`. wasmCloud 1 did not require
/// that call, so such components expect that dropping a value stores it.
#[must_use]
pub fn never_finishes_blobs(component: &Component) -> bool {
    let engine = component.engine();
    let ty = component.component_type();
    let types = ty.get_import(engine, "wasi:blobstore/types@0.2.0-draft").map(|import| import.ty);
    let Some(ComponentItem::ComponentInstance(types)) = types else { return false };
    types.get_export(engine, "[static]outgoing-value.finish").is_none()
}

impl blobstore::Host for View<'_> {
    async fn create_container(&mut self, name: String) -> Outcome<Resource<Collection>> {
        let created = Collection::create(self.context, name).await;
        push(self, created)
    }

    async fn get_container(&mut self, name: String) -> Outcome<Resource<Collection>> {
        let opened = Collection::open(self.context, name).await;
        push(self, opened)
    }

    async fn delete_container(&mut self, name: String) -> Outcome<()> {
        reply(Collection::delete(self.context, name).await)
    }

    async fn container_exists(&mut self, name: String) -> Outcome<bool> {
        reply(Collection::exists(self.context, name).await)
    }

    async fn copy_object(&mut self, from: types::ObjectId, to: types::ObjectId) -> Outcome<()> {
        let context = self.context;
        reply(async { transfer(context, object_id(from)?, object_id(to)?, false).await }.await)
    }

    async fn move_object(&mut self, from: types::ObjectId, to: types::ObjectId) -> Outcome<()> {
        let context = self.context;
        reply(async { transfer(context, object_id(from)?, object_id(to)?, true).await }.await)
    }
}

impl container::Host for View<'_> {}

impl container::HostContainer for View<'_> {
    async fn name(&mut self, this: Resource<Collection>) -> Outcome<String> {
        Ok(Ok(self.table.get(&this)?.name.clone()))
    }

    async fn info(&mut self, this: Resource<Collection>) -> Outcome<types::ContainerMetadata> {
        let collection = self.table.get(&this)?;
        let name = collection.name.clone();
        reply(collection.created_at().await.map(|created_at| types::ContainerMetadata { name, created_at }))
    }

    async fn get_data(
        &mut self,
        this: Resource<Collection>,
        name: String,
        start: u64,
        end: u64,
    ) -> Outcome<Resource<Download>> {
        let collection = self.table.get(&this)?;
        let download = collection.read(name, start, end).await;
        push(self, download)
    }

    async fn write_data(
        &mut self,
        this: Resource<Collection>,
        name: String,
        data: Resource<Upload>,
    ) -> Outcome<()> {
        let collection = self.table.get(&this)?;
        let upload = self.table.get(&data)?;
        reply(collection.object(name).and_then(|id| upload.set_destination(id)))
    }

    async fn list_objects(&mut self, this: Resource<Collection>) -> Outcome<Resource<Listing>> {
        let collection = self.table.get(&this)?;
        let listing = collection.list().await;
        push(self, listing)
    }

    async fn delete_object(&mut self, this: Resource<Collection>, name: String) -> Outcome<()> {
        let collection = self.table.get(&this)?;
        reply(collection.delete_objects(vec![name]).await)
    }

    async fn delete_objects(&mut self, this: Resource<Collection>, names: Vec<String>) -> Outcome<()> {
        let collection = self.table.get(&this)?;
        reply(collection.delete_objects(names).await)
    }

    async fn has_object(&mut self, this: Resource<Collection>, name: String) -> Outcome<bool> {
        let collection = self.table.get(&this)?;
        reply(collection.has_object(name).await)
    }

    async fn object_info(
        &mut self,
        this: Resource<Collection>,
        name: String,
    ) -> Outcome<types::ObjectMetadata> {
        let collection = self.table.get(&this)?;
        reply(collection.object_info(name).await.map(|(id, info)| types::ObjectMetadata {
            name: id.name,
            container: id.collection,
            created_at: info.created_at,
            size: info.size,
        }))
    }

    async fn clear(&mut self, this: Resource<Collection>) -> Outcome<()> {
        let collection = self.table.get(&this)?;
        reply(collection.clear().await)
    }

    async fn drop(&mut self, this: Resource<Collection>) -> wasmtime::Result<()> {
        self.table.delete(this)?;
        Ok(())
    }
}

impl container::HostStreamObjectNames for View<'_> {
    async fn read_stream_object_names(
        &mut self,
        this: Resource<Listing>,
        count: u64,
    ) -> Outcome<(Vec<String>, bool)> {
        let listing = self.table.get_mut(&this)?;
        reply(listing.read(count).await)
    }

    async fn skip_stream_object_names(
        &mut self,
        this: Resource<Listing>,
        count: u64,
    ) -> Outcome<(u64, bool)> {
        let listing = self.table.get_mut(&this)?;
        reply(listing.advance(count, |_| Ok(())).await)
    }

    async fn drop(&mut self, this: Resource<Listing>) -> wasmtime::Result<()> {
        self.table.delete(this)?;
        Ok(())
    }
}

impl types::Host for View<'_> {}

impl types::HostOutgoingValue for View<'_> {
    async fn new_outgoing_value(&mut self) -> wasmtime::Result<Resource<Upload>> {
        let upload = Upload::new(self.context)?;
        Ok(self.table.push(upload)?)
    }

    async fn outgoing_value_write_body(
        &mut self,
        this: Resource<Upload>,
    ) -> wasmtime::Result<Result<Resource<DynOutputStream>, ()>> {
        let Some(stream) = self.table.get_mut(&this)?.take_stream() else { return Ok(Err(())) };
        // Not a child of the value, since wasmCloud's examples call `finish` while the stream is open.
        Ok(Ok(self.table.push(stream)?))
    }

    async fn finish(&mut self, this: Resource<Upload>) -> Outcome<()> {
        let upload = self.table.delete(this)?;
        reply(upload.finish().await)
    }

    async fn drop(&mut self, this: Resource<Upload>) -> wasmtime::Result<()> {
        let upload = self.table.delete(this)?;
        if self.stores_dropped_blobs && upload.looks_complete() {
            // A trap is the only way to keep the guest from reporting success.
            upload.finish().await?;
        }
        Ok(())
    }
}

impl types::HostIncomingValue for View<'_> {
    async fn incoming_value_consume_sync(&mut self, this: Resource<Download>) -> Outcome<Vec<u8>> {
        let download = self.table.delete(this)?;
        reply(download.read_all().await)
    }

    async fn incoming_value_consume_async(
        &mut self,
        this: Resource<Download>,
    ) -> Outcome<Resource<DynInputStream>> {
        let stream = self.table.delete(this)?.into_stream();
        Ok(Ok(self.table.push(stream)?))
    }

    async fn size(&mut self, this: Resource<Download>) -> wasmtime::Result<u64> {
        Ok(self.table.get(&this)?.size)
    }

    async fn drop(&mut self, this: Resource<Download>) -> wasmtime::Result<()> {
        self.table.delete(this)?;
        Ok(())
    }
}

fn object_id(id: types::ObjectId) -> store::Result<ObjectId> {
    ObjectId::new(id.container, id.object)
}

fn push<T: Send + 'static>(view: &mut View<'_>, result: store::Result<T>) -> Outcome<Resource<T>> {
    match result {
        Ok(value) => Ok(Ok(view.table.push(value)?)),
        Err(error) => reply(Err(error)),
    }
}

fn reply<T>(result: store::Result<T>) -> Outcome<T> {
    Ok(result.map_err(|error| error.to_string()))
}
