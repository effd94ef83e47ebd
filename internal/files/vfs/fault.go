package vfs

import (
	"fmt"
	"io"
	"os"
	"sync/atomic"
)

// Kind names an operation of FS or File.
type Kind uint8

// The operations that a Fault intercepts.
const (
	OpOpen Kind = iota
	OpRead
	OpWrite
	OpSync
	OpTruncate
	OpPreallocate
	OpSize
	OpClose
	OpMkdir
	OpRemove
	OpRename
	OpReadDir
	OpStat
	OpSyncDir
	OpLock
	OpFree
	numKinds
)

func (k Kind) String() string {
	names := [numKinds]string{
		"open", "read", "write", "sync", "truncate", "preallocate", "size", "close",
		"mkdir", "remove", "rename", "readdir", "stat", "syncdir", "lock", "free",
	}
	if k < numKinds {
		return names[k]
	}
	return fmt.Sprintf("op(%d)", uint8(k))
}

// Changes reports whether this kind of operation can affect what is found on disk after a crash.
func (k Kind) Changes() bool {
	switch k {
	case OpWrite, OpSync, OpTruncate, OpPreallocate, OpMkdir, OpRemove, OpRename, OpSyncDir, OpLock, OpOpen:
		return true
	}
	return false
}

// An Op describes an operation that is about to run. For a rename, Name is the old name. Off and
// Len are set for reads and writes. For Truncate and Preallocate, Len is the size.
type Op struct {
	Seq  int64 // 1 for the first operation of this Fault
	Kind Kind
	Name string
	Off  int64
	Len  int
}

// ShortWrite is an error that an injector can return. It makes a write store only the first N bytes
// and then fail with Err.
type ShortWrite struct {
	N   int
	Err error
}

func (e *ShortWrite) Error() string { return fmt.Sprintf("short write of %d bytes: %v", e.N, e.Err) }
func (e *ShortWrite) Unwrap() error { return e.Err }

// BitRot is an error that an injector can return. It makes a read succeed with corrupt data: the
// byte at file offset Off is XORed with Mask.
type BitRot struct {
	Off  int64
	Mask byte
}

func (e *BitRot) Error() string {
	return fmt.Sprintf("bit rot with mask %#02x at offset %d", e.Mask, e.Off)
}

// Misdirected is an error that an injector can return. It makes the write succeed, but at the wrong
// file offset, Off.
type Misdirected struct{ Off int64 }

func (e *Misdirected) Error() string { return fmt.Sprintf("misdirected write to offset %d", e.Off) }

// A Fault wraps an FS, counts its operations, and calls an injector before each.
//
// The injector returns nil to allow the operation, or a *ShortWrite, *BitRot or *Misdirected to
// alter it. Any other error fails the operation without effect. The injector can stall an operation
// by blocking, and may be called concurrently.
type Fault struct {
	inner  FS
	inject func(Op) error
	seq    atomic.Int64
	counts [numKinds]atomic.Int64
}

// NewFault returns a Fault that wraps the given file system. If the injector is nil, the Fault only
// counts operations.
func NewFault(inner FS, inject func(Op) error) *Fault {
	return &Fault{inner: inner, inject: inject}
}

// Count returns the number of operations of a kind, including failed ones.
func (f *Fault) Count(k Kind) int64 { return f.counts[k].Load() }

// Ops returns the total number of operations.
func (f *Fault) Ops() int64 { return f.seq.Load() }

func (f *Fault) before(op Op) error {
	op.Seq = f.seq.Add(1)
	f.counts[op.Kind].Add(1)
	if f.inject == nil {
		return nil
	}
	return f.inject(op)
}

// OpenFile implements FS.
func (f *Fault) OpenFile(name string, flag int, perm os.FileMode) (File, error) {
	if err := f.before(Op{Kind: OpOpen, Name: name}); err != nil {
		return nil, err
	}
	file, err := f.inner.OpenFile(name, flag, perm)
	if err != nil {
		return nil, err
	}
	return &faultFile{fs: f, name: name, inner: file}, nil
}

// MkdirAll implements FS.
func (f *Fault) MkdirAll(dir string, perm os.FileMode) error {
	if err := f.before(Op{Kind: OpMkdir, Name: dir}); err != nil {
		return err
	}
	return f.inner.MkdirAll(dir, perm)
}

// Remove implements FS.
func (f *Fault) Remove(name string) error {
	if err := f.before(Op{Kind: OpRemove, Name: name}); err != nil {
		return err
	}
	return f.inner.Remove(name)
}

// Rename implements FS.
func (f *Fault) Rename(oldname, newname string) error {
	if err := f.before(Op{Kind: OpRename, Name: oldname}); err != nil {
		return err
	}
	return f.inner.Rename(oldname, newname)
}

// ReadDir implements FS.
func (f *Fault) ReadDir(dir string) ([]string, error) {
	if err := f.before(Op{Kind: OpReadDir, Name: dir}); err != nil {
		return nil, err
	}
	return f.inner.ReadDir(dir)
}

// Stat implements FS.
func (f *Fault) Stat(name string) (Info, error) {
	if err := f.before(Op{Kind: OpStat, Name: name}); err != nil {
		return Info{}, err
	}
	return f.inner.Stat(name)
}

// SyncDir implements FS.
func (f *Fault) SyncDir(dir string) error {
	if err := f.before(Op{Kind: OpSyncDir, Name: dir}); err != nil {
		return err
	}
	return f.inner.SyncDir(dir)
}

// Lock implements FS.
func (f *Fault) Lock(name string) (io.Closer, error) {
	if err := f.before(Op{Kind: OpLock, Name: name}); err != nil {
		return nil, err
	}
	return f.inner.Lock(name)
}

// Free implements FS.
func (f *Fault) Free(dir string) (uint64, error) {
	if err := f.before(Op{Kind: OpFree, Name: dir}); err != nil {
		return 0, err
	}
	return f.inner.Free(dir)
}
