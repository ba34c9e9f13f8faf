//! Implements [`super::Storage`] for a wrapper by delegating to its inner storage.

/// Implements [`Storage`](crate::Storage) for a type by the one in a field of it. Exported for
/// the benches.
#[doc(hidden)]
#[macro_export]
macro_rules! delegate_storage {
    (impl[$($generics:tt)*] $type:ty, |$own:ident| $disk:expr) => {
        impl<$($generics)*> $crate::Storage for $type {
            fn open(
                &mut self,
                name: &str,
                options: $crate::FileOptions,
            ) -> std::io::Result<$crate::FileId> {
                let $own = self;
                $crate::Storage::open(&mut $disk, name, options)
            }
            fn close(&mut self, file: $crate::FileId) {
                let $own = self;
                $crate::Storage::close(&mut $disk, file);
            }
            fn len(&mut self, file: $crate::FileId) -> std::io::Result<u64> {
                let $own = self;
                $crate::Storage::len(&mut $disk, file)
            }
            fn read_at(
                &mut self,
                file: $crate::FileId,
                offset: u64,
                buffer: &mut $crate::BlockBuf,
                length: usize,
            ) -> std::io::Result<usize> {
                let $own = self;
                $crate::Storage::read_at(&mut $disk, file, offset, buffer, length)
            }
            fn write_at(
                &mut self,
                file: $crate::FileId,
                offset: u64,
                buffer: &$crate::BlockBuf,
                length: usize,
            ) -> std::io::Result<()> {
                let $own = self;
                $crate::Storage::write_at(&mut $disk, file, offset, buffer, length)
            }
            fn sync(&mut self, file: $crate::FileId) -> std::io::Result<()> {
                let $own = self;
                $crate::Storage::sync(&mut $disk, file)
            }
            fn list(&mut self, folder: &str) -> std::io::Result<Vec<String>> {
                let $own = self;
                $crate::Storage::list(&mut $disk, folder)
            }
            fn create_folder(&mut self, folder: &str) -> std::io::Result<()> {
                let $own = self;
                $crate::Storage::create_folder(&mut $disk, folder)
            }
            fn sync_folder(&mut self, folder: &str) -> std::io::Result<()> {
                let $own = self;
                $crate::Storage::sync_folder(&mut $disk, folder)
            }
            fn remove(&mut self, name: &str) -> std::io::Result<()> {
                let $own = self;
                $crate::Storage::remove(&mut $disk, name)
            }
            fn rename(&mut self, from: &str, to: &str) -> std::io::Result<()> {
                let $own = self;
                $crate::Storage::rename(&mut $disk, from, to)
            }
        }
    };
    ($type:ty, $disk:ident) => {
        $crate::delegate_storage!(impl[] $type, |own| own.$disk);
    };
}
