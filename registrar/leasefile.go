package registrar

import (
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"strconv"
	"syscall"

	"github.com/musterhq/muster/internal/files/statefile"
	"github.com/musterhq/muster/internal/identity/historyid"
)

const leaseFileVersion = 1

// leaseState is the content of the lease file. Earlier releases wrote only Lease, Epoch and Owner.
type leaseState struct {
	Version int `json:"version,omitempty"`
	// Lease is the ID in hexadecimal, as etcdctl prints it. It is empty after a clean shutdown.
	Lease string `json:"lease,omitempty"`
	// Spare is set instead of Lease if the lease has never had keys; see host.go.
	Spare string `json:"spare,omitempty"`
	// Epoch and Owner identify the registrar that wrote the file.
	Epoch uint64 `json:"epoch"`
	Owner string `json:"owner"`
	// History is the cluster's history ID at the time when Lease was granted.
	History historyid.ID `json:"history,omitzero"`
	// Host is the fingerprint of the host that wrote the file; see hostFingerprint.
	Host string `json:"host,omitempty"`
	// Inode is the inode of the writer's lock file. Unlike Host, it survives a reboot.
	Inode uint64 `json:"inode,omitempty"`
	// Stranded lists the old leases that were replaced by a new one but could not be revoked; see
	// leaseHolder.stranded. The IDs are hexadecimal and separated by spaces.
	Stranded string `json:"stranded,omitempty"`
	// Copied is set while the machine may be a clone of a running host; see clone.go.
	Copied bool `json:"copied,omitempty"`
	// Stopped is set if the process that wrote the file has ended in an orderly way.
	Stopped bool `json:"stopped,omitempty"`
	// Draining is set by a call to Drain, and cleared by Undrain or Close.
	Draining bool `json:"draining,omitempty"`
}

func (m leaseState) id() int64 {
	id, err := strconv.ParseInt(m.Lease, 16, 64)
	if err != nil {
		return 0
	}
	return id
}

// ErrLeaseFile means that the lease file cannot be used.
var ErrLeaseFile = errors.New("lease file")

// A leaseFile represents the file that records the registrar's lease, and the lock on that file. If
// its Path is empty, nothing is stored.
type leaseFile struct {
	statefile.File
	lock *os.File
	// host is a fingerprint of the file's location and of the current boot. It changes when the
	// file is copied to another directory or machine, and when the machine reboots.
	host  string
	inode uint64
	// unverified holds the file's content if the file was written before a reboot. It holds a zero
	// leaseState if the file was damaged. In both cases the registrar may try to take over the
	// previous process's lease; see reconciler.reclaim.
	unverified *leaseState
	copied     bool // see leaseState.Copied
	// ended holds the content of a file from another machine or boot, if its writer had stopped.
	ended leaseState
	// former holds the owner and the lease that this host's previous process recorded, if that
	// process had another node name.
	former leaseState
}

// openLeaseFile locks the file, so that no second registrar can use it, and reads it. The returned
// state is zero if the file is absent, is damaged or has another owner. If the file was copied from
// elsewhere, the state has no lease.
func openLeaseFile(path, owner string, log *slog.Logger) (*leaseFile, leaseState, error) {
	f := &leaseFile{Path: path, Loss: "the previous process's lease may remain until it expires", Log: log}
	if path == "" {
		return f, leaseState{}, nil
	}
	lock, err := os.OpenFile(path+".lock", os.O_CREATE|os.O_RDWR, 0o600)
	if errors.Is(err, syscall.ENOSPC) {
		return f, leaseState{}, nil // leaseHolder.save will report that the disk is full
	}
	if err != nil {
		return nil, leaseState{}, fmt.Errorf("%w: %w: create its directory or change lease.file", ErrLeaseFile, err)
	}
	if err := lockFile(lock); err != nil {
		_ = lock.Close()
		return nil, leaseState{}, fmt.Errorf("%w %s is in use by another registrar (%w): use a separate lease file for each registrar", ErrLeaseFile, path, err)
	}
	f.lock, f.host, f.inode = lock, hostFingerprint(lock), inodeOf(lock)
	var m leaseState
	err = f.Load(m.decode)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		f.unverified = &leaseState{}
	}
	if err == nil && m.Owner != owner && m.Inode == f.inode {
		f.former = leaseState{Owner: m.Owner, Lease: cmp.Or(m.Lease, m.Spare)}
	}
	if err != nil || m.Owner != owner {
		return f, leaseState{}, nil
	}
	f.copied = m.Copied
	if m.Host != "" && f.host != "" && m.Host != f.host {
		f.copied = true
		if m.Stopped {
			f.ended = m
		}
		if m.Lease != "" && m.Inode == f.inode {
			f.unverified = &m
		} else if m.Lease != "" {
			log.Warn("lease file was copied from another host; requesting a new lease", "file", path, "node", owner)
		}
		return f, leaseState{Epoch: m.Epoch, Owner: owner}, nil
	}
	return f, m, nil
}

func (m *leaseState) decode(data []byte) error {
	switch err := json.Unmarshal(data, m); {
	case err != nil:
		return err
	case m.Version > leaseFileVersion:
		return fmt.Errorf("format version %d is unknown", m.Version)
	case m.Lease != "" && m.id() == 0:
		return fmt.Errorf("%.40q is not a lease ID", m.Lease)
	}
	return nil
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
func (f *leaseFile) save(m leaseState) error {
	data, err := json.Marshal(m)
	if err == nil {
		err = f.Save(append(data, '\n'))
	}
	if err != nil {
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
