// Package replaytest, which may change in any release, writes archives whose entries, times and
// faults a test chooses.
package replaytest

import (
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"filippo.io/age"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/vault"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/node/snapshot"
	"github.com/musterhq/muster/internal/files/agefile"
	"github.com/musterhq/muster/internal/files/blob"
	"github.com/musterhq/muster/internal/identity/historyid"
)

// A History is a state machine and the encrypted archive of its log.
type History struct {
	Dir, KeyFile string
	Store        blob.Store
	Vault        *vault.Vault
	Timeline     string
	Machine      *machine.Machine
	// Now is the time of the last command. Each command advances it by a millisecond.
	Now time.Time
	// States holds the state after each command.
	States []State
	// Pending holds the entries that are in no segment yet.
	Pending []archive.Entry

	tb      testing.TB
	maxTime int64
}

// A State identifies the state after a command.
type State struct {
	Revision, MaxTime int64
	Hash              uint64
}

// New returns the history of a new cluster. Its archive has no base yet.
func New(tb testing.TB) *History {
	tb.Helper()
	return NewAt(tb, time.Now().Add(-time.Hour).Round(time.Second))
}

// NewAt is like [New] for a cluster that is created at the given time.
func NewAt(tb testing.TB, start time.Time) *History {
	tb.Helper()
	h := &History{tb: tb, Dir: tb.TempDir(), Now: start}
	var recipient string
	var err error
	h.KeyFile, recipient = NewKey(tb)
	h.Store, err = blob.Open(h.Dir, blob.Options{})
	h.check(err)
	h.Vault, err = vault.Create(tb.Context(), h.Store, vault.Encryption{Recipients: []string{recipient}})
	h.check(err)
	h.Vault = h.Vault.WithKeys(agefile.Keys{IdentityFiles: []string{h.KeyFile}})
	h.Machine, err = machine.New(machine.Config{}, membership.Member{ID: 1, Name: "a", PeerURLs: []string{"http://a:1"}})
	h.check(err)
	h.NewTimeline()
	h.Entry(machine.Command{Kind: machine.RaiseLevel, Body: machine.EncodeRaiseLevel(machine.Latest)})
	h.Entry(machine.Command{Kind: machine.ClusterVersion, Body: machine.EncodeClusterVersion(machine.Latest.EtcdVersion())})
	return h
}

// NewKey returns a file with a new age private key, and the public key.
func NewKey(tb testing.TB) (file, recipient string) {
	tb.Helper()
	file = filepath.Join(tb.TempDir(), "backup.key")
	id, err := age.GenerateX25519Identity()
	if err == nil {
		err = os.WriteFile(file, []byte(id.String()+"\n"), 0o600)
	}
	if err != nil {
		tb.Fatal(err)
	}
	return file, id.Recipient().String()
}

func (h *History) check(err error) {
	if err != nil {
		h.tb.Helper()
		h.tb.Fatal(err)
	}
}

// NewTimeline drops the pending entries and starts a timeline, as a runner does after an outage.
func (h *History) NewTimeline() {
	h.Pending = nil
	h.Timeline = archive.TimelineName(h.Now, historyid.ID{Lineage: 1, History: 1}, uint32(h.Machine.Index()))
}

// Command returns a command with an etcd request as its body.
func Command(kind machine.Kind, request proto.Message) machine.Command {
	body, err := proto.Marshal(request)
	if err != nil {
		panic(err)
	}
	return machine.Command{Kind: kind, Body: body}
}

// Put returns a command that writes a key.
func Put(key, value string) machine.Command {
	return Command(machine.Put, &pb.PutRequest{Key: []byte(key), Value: []byte(value)})
}

func (h *History) stamp(c *machine.Command) {
	h.Now = h.Now.Add(time.Millisecond)
	c.Time = h.Now.UnixNano()
	h.maxTime = max(h.maxTime, c.Time)
}

// Entry applies the commands as one entry.
func (h *History) Entry(commands ...machine.Command) {
	e := archive.Entry{Index: h.Machine.Index() + 1, Term: 1}
	if len(commands) > 0 {
		e.Data = machine.AppendEntryHeader(nil)
	}
	for _, c := range commands {
		h.stamp(&c)
		var offset int
		e.Data, offset = machine.AppendCommand(e.Data, &c)
		res := h.Machine.Apply(e.Index, e.Term, e.Data[offset:], false)
		h.States = append(h.States, State{res.Rev, h.maxTime, h.Machine.Hash()})
	}
	h.end(e)
}

// ChangeMembers applies a configuration change.
func (h *History) ChangeMembers(change membership.Change) {
	var c machine.Command
	h.stamp(&c)
	cc, err := machine.ConfChangeContext(c, change)
	h.check(err)
	e := archive.Entry{Index: h.Machine.Index() + 1, Term: 1, Type: uint8(raftpb.EntryType_EntryConfChangeV2)}
	e.Data, err = proto.Marshal(cc)
	h.check(err)
	res := h.Machine.ApplyConfChange(e.Index, e.Term, cc, nil)
	h.States = append(h.States, State{res.Rev, h.maxTime, h.Machine.Hash()})
	h.end(e)
}

func (h *History) end(e archive.Entry) {
	h.Machine.EndEntry(e.Index, e.Term)
	h.Machine.TakeEvents()
	h.Pending = append(h.Pending, e)
}

// Segment archives the pending entries.
func (h *History) Segment() archive.Segment {
	s := h.PutSegment(h.Pending)
	h.Pending = nil
	return s
}

// PutSegment archives entries under the current revision and time.
func (h *History) PutSegment(entries []archive.Entry) archive.Segment {
	s, err := h.Vault.SealSegment(h.Timeline, entries, h.Machine.Publish().KV.Rev(), h.maxTime)
	h.check(err)
	h.check(h.Vault.PutSegment(h.tb.Context(), s))
	return s.Segment
}

// Base archives the current state.
func (h *History) Base() archive.Base {
	v := h.Machine.Publish()
	return h.PutBase(v, archive.Position{Index: v.Index, Revision: v.KV.Rev(), Time: v.MaxTime})
}

// PutBase archives v under the name for a position.
func (h *History) PutBase(v *machine.View, name archive.Position) archive.Base {
	b, err := h.Vault.SpoolBase(h.tb.TempDir(), h.Timeline, func(w io.Writer) (archive.Position, error) {
		plan, err := snapshot.Plan(v)
		if err == nil {
			_, err = plan.Write(w)
		}
		return name, err
	})
	h.check(err)
	h.check(h.Vault.PutBase(h.tb.Context(), b))
	h.check(b.Close())
	return b.Base
}

// Damage changes a byte near the end of an object.
func (h *History) Damage(name string) {
	path := filepath.Join(h.Dir, name)
	content, err := os.ReadFile(path)
	h.check(err)
	content[len(content)-20] ^= 1
	h.check(os.WriteFile(path, content, 0o600))
}

// Remove deletes an object.
func (h *History) Remove(name string) { h.check(h.Store.Delete(h.tb.Context(), name)) }
