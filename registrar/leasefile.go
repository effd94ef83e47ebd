package registrar

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"strconv"
	"syscall"

	"github.com/musterhq/muster/internal/atomicfile"
	"github.com/musterhq/muster/internal/historyid"
	"github.com/musterhq/muster/registrar/internal/statefile"
)

const leaseFileVersion = 1

// memory is the content of the lease file. Earlier releases wrote only Lease, Epoch and Owner.
type memory struct {
	Version int `json:"version,omitempty"`
	// Lease is the lease in hexadecimal, as etcdctl prints it; empty after a clean end.
	Lease string `json:"lease,omitempty"`
	// Epoch and Owner identify the registrar that wrote the file.
	Epoch uint64 `json:"epoch"`
	Owner string `json:"owner"`
	// History is the history in which Lease was granted.
	History historyid.ID `json:"history,omitzero"`
	// Host is the leaseFile.host of the writer.
	Host string `json:"host,omitempty"`
	// Inode is that of the writer's lock file. Unlike Host, it survives a reboot.
	Inode uint64 `json:"inode,omitempty"`
	// Stranded lists agent.stranded in hexadecimal, separated by spaces.
	Stranded string `json:"stranded,omitempty"`
	// Draining is set from Drain until Undrain or Close.
	Draining bool `json:"draining,omitempty"`
}

func (m memory) id() int64 {
	id, err := strconv.ParseInt(m.Lease, 16, 64)
	if err != nil {
		return 0
	}
	return id
}

// ErrLeaseFile means that the lease file cannot be used.
var ErrLeaseFile = errors.New("lease file")

// leaseFile is the file and its lock. The zero leaseFile (no path) remembers nothing.
type leaseFile struct {
	path string
	lock *os.File
	// host changes when the file is copied to another directory or machine, and at each boot.
	host  string
	inode uint64
	// doubtful is set if the file was damaged (a zero memory) or written before a reboot. The previous
	// process's lease may then be reclaimed.
	doubtful *memory
}

// openLeaseFile locks the file against a second registrar and reads it. It returns a zero memory for
// a file that is absent, damaged or of another owner, and only the epoch for a copied file.
func openLeaseFile(path, owner string, log *slog.Logger) (*leaseFile, memory, error) {
	f := &leaseFile{path: path}
	if path == "" {
		return f, memory{}, nil
	}
	lock, err := os.OpenFile(path+".lock", os.O_CREATE|os.O_RDWR, 0o600)
	if errors.Is(err, syscall.ENOSPC) {
		return f, memory{}, nil // save reports the full disk
	}
	if err != nil {
		return nil, memory{}, fmt.Errorf("%w: %w: create its folder or change lease.file", ErrLeaseFile, err)
	}
	if err := lockFile(lock); err != nil {
		_ = lock.Close()
		return nil, memory{}, fmt.Errorf("%w %s is in use by another registrar (%w): give each its own", ErrLeaseFile, path, err)
	}
	f.lock, f.host, f.inode = lock, hostFingerprint(lock), inodeOf(lock)
	m, err := f.read()
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		statefile.SetAside(path, err, log)
		f.doubtful = &memory{}
	}
	if err != nil || m.Owner != owner {
		return f, memory{}, nil
	}
	if m.Host != "" && f.host != "" && m.Host != f.host {
		if m.Lease != "" && m.Inode == f.inode {
			f.doubtful = &m
		} else if m.Lease != "" {
			log.Warn("lease file was copied from elsewhere; taking a new lease", "file", path, "node", owner)
		}
		return f, memory{Epoch: m.Epoch, Owner: owner}, nil
	}
	return f, m, nil
}

func (f *leaseFile) read() (m memory, err error) {
	data, err := os.ReadFile(f.path)
	if err == nil {
		err = json.Unmarshal(data, &m)
	}
	switch {
	case err != nil:
	case m.Version > leaseFileVersion:
		err = fmt.Errorf("format version %d is unknown", m.Version)
	case m.Lease != "" && m.id() == 0:
		err = fmt.Errorf("%.40q is not a lease ID", m.Lease)
	}
	return m, err
}

// hostFingerprint combines the kernel's boot ID, which differs on a cloned machine, with the lock
// file's inode, which differs in a copied directory. It returns "" if neither is available.
func hostFingerprint(lock *os.File) string {
	boot, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // Linux only
	inode := inodeOf(lock)
	if len(boot) == 0 && inode == 0 {
		return ""
	}
	sum := sha256.Sum256(fmt.Append(boot, inode))
	return fmt.Sprintf("%x", sum[:8])
}

// save replaces the file durably.
func (f *leaseFile) save(m memory) error {
	if f.path == "" {
		return nil
	}
	if err := atomicfile.Replace(f.path, func(w io.Writer) error { return json.NewEncoder(w).Encode(m) }); err != nil {
		return fmt.Errorf("%w: %w", ErrLeaseFile, err)
	}
	return nil
}

// close releases the lock.
func (f *leaseFile) close() {
	if f.lock != nil {
		_ = f.lock.Close()
		f.lock = nil
	}
}
