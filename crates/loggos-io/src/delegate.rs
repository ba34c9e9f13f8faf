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

/// Implements [`Disk`](crate::Disk) for a type by delegating to one of its fields. If `then` names
/// a method of the type, it is called after each operation is started.
#[doc(hidden)]
#[macro_export]
macro_rules! delegate_disk {
    (impl[$($generics:tt)*] $type:ty, $disk:ident: $inner:ty $(, then $then:ident)?) => {
        const _: () = {
            use $crate::{BlockBuf, Disk, FileId, FileOptions, Sync, Token, WritePart};

            impl<$($generics)*> Disk for $type {
                const WRITE_PARTS_MAX: usize = <$inner>::WRITE_PARTS_MAX;

                fn read(&mut self, token: Token, file: FileId, at: u64, to: BlockBuf, size: usize) {
                    self.$disk.read(token, file, at, to, size);
                    $(self.$then();)?
                }

                fn write(
                    &mut self,
                    token: Token,
                    file: FileId,
                    offset: u64,
                    parts: Vec<WritePart>,
                    sync: Sync,
                ) {
                    self.$disk.write(token, file, offset, parts, sync);
                    $(self.$then();)?
                }

                fn allocate(&mut self, token: Token, file: FileId, length: u64) {
                    self.$disk.allocate(token, file, length);
                    $(self.$then();)?
                }

                fn allocate_ahead(&mut self, token: Token, file: FileId, length: u64) {
                    self.$disk.allocate_ahead(token, file, length);
                    $(self.$then();)?
                }

                fn flush(&mut self, token: Token, file: FileId) {
                    self.$disk.flush(token, file);
                    $(self.$then();)?
                }

                fn open_async(&mut self, token: Token, name: &str, options: FileOptions) {
                    self.$disk.open_async(token, name, options);
                    $(self.$then();)?
                }

                fn rename_async(&mut self, token: Token, from: &str, to: &str) {
                    self.$disk.rename_async(token, from, to);
                    $(self.$then();)?
                }

                fn remove_async(&mut self, token: Token, name: &str) {
                    self.$disk.remove_async(token, name);
                    $(self.$then();)?
                }

                fn sync_folder_async(&mut self, token: Token, folder: &str) {
                    self.$disk.sync_folder_async(token, folder);
                    $(self.$then();)?
                }

                fn free_bytes(&self) -> std::io::Result<u64> {
                    self.$disk.free_bytes()
                }
            }
        };
    };
}

/// Implements `Storage`, `Disk` and `Clock` for `Wrapper<'_, I>` by delegating to its field
/// `io: &mut I`.
#[doc(hidden)]
#[macro_export]
macro_rules! delegate_disk_and_clock {
    ($wrapper:ident) => {
        $crate::delegate_storage!(impl[I: Io] $wrapper<'_, I>, |own| *own.io);
        $crate::delegate_disk!(impl[I: Io] $wrapper<'_, I>, io: I);

        impl<I: Io> $crate::Clock for $wrapper<'_, I> {
            fn now(&self) -> $crate::Instant {
                self.io.now()
            }

            fn measure(&self) -> $crate::Instant {
                self.io.measure()
            }

            fn time_of_day_ms(&self) -> u64 {
                self.io.time_of_day_ms()
            }
        }
    };
}
