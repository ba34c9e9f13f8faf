//! Implements the I/O traits for a wrapper by delegating to what it wraps.

/// Implements [`Storage`](crate::Storage) for a type by delegating to one of its fields. Exported
/// for the benches.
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

/// Implements `Storage`, `Disk` and `Clock` for `Wrapper<'_, I>` by delegating to its field
/// `io: &mut I`.
#[doc(hidden)]
#[macro_export]
macro_rules! delegate_disk_and_clock {
    ($wrapper:ident) => {
        const _: () = {
            use $crate::{BlockBuf, Clock, Disk, FileId, FileOptions};
            use $crate::{Instant, Sync, Token, WritePart};

    $crate::delegate_storage!(impl[I: Io] $wrapper<'_, I>, |own| *own.io);

            impl<I: Io> Disk for $wrapper<'_, I> {
                const WRITE_PARTS_MAX: usize = I::WRITE_PARTS_MAX;

                fn read(&mut self, token: Token, file: FileId, at: u64, to: BlockBuf, size: usize) {
                    self.io.read(token, file, at, to, size);
                }

                fn write(
                    &mut self,
                    token: Token,
                    file: FileId,
                    offset: u64,
                    parts: Vec<WritePart>,
                    sync: Sync,
                ) {
                    self.io.write(token, file, offset, parts, sync);
                }

                fn allocate(&mut self, token: Token, file: FileId, length: u64) {
                    self.io.allocate(token, file, length);
                }

                fn allocate_ahead(&mut self, token: Token, file: FileId, length: u64) {
                    self.io.allocate_ahead(token, file, length);
                }

                fn flush(&mut self, token: Token, file: FileId) {
                    self.io.flush(token, file);
                }

                fn open_async(&mut self, token: Token, name: &str, options: FileOptions) {
                    self.io.open_async(token, name, options);
                }

                fn rename_async(&mut self, token: Token, from: &str, to: &str) {
                    self.io.rename_async(token, from, to);
                }

                fn remove_async(&mut self, token: Token, name: &str) {
                    self.io.remove_async(token, name);
                }

                fn sync_folder_async(&mut self, token: Token, folder: &str) {
                    self.io.sync_folder_async(token, folder);
                }

                fn free_bytes(&self) -> std::io::Result<u64> {
                    self.io.free_bytes()
                }
            }

            impl<I: Io> Clock for $wrapper<'_, I> {
                fn now(&self) -> Instant {
                    self.io.now()
                }

                fn measure(&self) -> Instant {
                    self.io.measure()
                }

                fn time_of_day_ms(&self) -> u64 {
                    self.io.time_of_day_ms()
                }
            }
        };
    };
}
