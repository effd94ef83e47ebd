package catalog

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/client/cachefile"
	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/sdk/cache"
)

// The followed topics are saved in a base file and a journal (see cachefile.TopicsBase). An entry is
// a usedEntry in JSON, a newline, and a follow.Frame with the changes since the previous entry.

const (
	// saveDelay is how long changes are collected before they are appended.
	saveDelay = 2 * time.Second
	// A topic that is not lasting is saved once it is briefDelay old, so that a flood of random names
	// does not reach the disk.
	briefDelay = time.Minute
	// useStep is by how much the saved time of a lasting topic's last use may lag.
	useStep = 6 * time.Hour
)

type usedEntry struct {
	// Time is when the topics were last known to be current.
	Time time.Time `json:"time"`
	// Whole is set while a whole copy is served instead of the topics. That copy is then at revision
	// WholeFrom or later.
	Whole     bool  `json:"whole,omitempty"`
	WholeFrom int64 `json:"whole_from,omitempty"`
	// AllUsed is the last use of AllTopic, if that is in use.
	AllUsed time.Time    `json:"all_used,omitzero"`
	Topics  []topicEntry `json:"topics,omitempty"`
}

// A topicEntry replaces what is saved about a topic, except for its records.
type topicEntry struct {
	Topic    follow.Topic    `json:"topic"`
	Dropped  bool            `json:"dropped,omitempty"`
	Lasting  bool            `json:"lasting,omitempty"`
	Used     time.Time       `json:"used,omitzero"`
	Retained []retainedEntry `json:"retained,omitempty"`
}

// usedContent is the decoded content of the file.
type usedContent struct {
	head    usedEntry // without Topics
	rev     int64
	cluster *follow.Cluster
	topics  map[Topic]savedTopic
}

type savedTopic struct {
	known    bool
	digest   uint64
	rev      int64
	items    []*item
	retained []retainedEntry
	lasting  bool
	used     time.Time
}

// encodeEntry returns the entry that turns old into c, and whether it has more than a newer time.
func (c *usedContent) encodeEntry(old *usedContent) (_ []byte, changed bool) {
	entry, frame := c.head, follow.Frame{Rev: c.rev}
	if c.cluster != old.cluster {
		frame.Cluster = c.cluster
	}
	for t := range old.topics {
		if _, ok := c.topics[t]; !ok {
			entry.Topics = append(entry.Topics, topicEntry{Topic: t.wire(), Dropped: true})
		}
	}
	for t, is := range c.topics {
		was, ok := old.topics[t]
		if !ok || was.lasting != is.lasting || !was.used.Equal(is.used) || !slices.EqualFunc(was.retained, is.retained, retainedEntry.equal) {
			entry.Topics = append(entry.Topics, topicEntry{Topic: t.wire(), Lasting: is.lasting, Used: is.used, Retained: is.retained})
		}
		u := follow.Update{Topic: t.wire(), Mode: follow.Delta, Digest: is.digest, Rev: is.rev}
		for x, y := range pairItems(was.items, is.items) {
			if y == nil {
				u.Removed = append(u.Removed, x.Key)
			} else if x != y {
				u.Records = append(u.Records, y.record())
			}
		}
		if !is.known {
			u = follow.Update{Topic: u.Topic, Mode: follow.Denied}
		}
		if was.known != is.known || was.digest != is.digest || was.rev != is.rev || len(u.Records)+len(u.Removed) > 0 {
			frame.Updates = append(frame.Updates, u)
		}
	}
	head, _ := json.Marshal(entry) // cannot fail for these types and times
	changed = len(entry.Topics)+len(frame.Updates) > 0 || c.head.Whole != old.head.Whole || c.head.WholeFrom != old.head.WholeFrom ||
		!c.head.AllUsed.Equal(old.head.AllUsed) || !sameLinks(c.cluster, old.cluster)
	return frame.Append(append(head, '\n')), changed
}

// sameLinks reports whether two clusters differ at most in the progress of their links.
func sameLinks(a, b *follow.Cluster) bool {
	return a == b || a != nil && b != nil && a.History == b.History && a.DC == b.DC && a.LinksKnown == b.LinksKnown && a.Filtered == b.Filtered &&
		slices.EqualFunc(a.Links, b.Links, func(x, y follow.Link) bool { return x.Name == y.Name && x.Heard.IsZero() == y.Heard.IsZero() })
}

// applyEntry applies the result of encodeEntry to c.
func (c *usedContent) applyEntry(data []byte) error {
	head, body, _ := bytes.Cut(data, []byte("\n"))
	var entry usedEntry
	if err := json.Unmarshal(head, &entry); err != nil {
		return err
	}
	frame, err := follow.DecodeFrame(body)
	if err != nil {
		return err
	}
	for _, e := range entry.Topics {
		if err := c.applyTopic(&e); err != nil {
			return err
		}
	}
	for i := range frame.Updates {
		u := &frame.Updates[i]
		saved, ok := c.topics[topicOf(u.Topic)]
		if !ok {
			return fmt.Errorf("it has records of %.600v, which it does not list", u.Topic)
		}
		if saved.known, saved.digest, saved.rev = u.Mode == follow.Delta, u.Digest, u.Rev; saved.known {
			saved.items = applyUpdate(saved.items, u)
		} else {
			saved.items = nil
		}
		c.topics[topicOf(u.Topic)] = saved
	}
	entry.Topics = nil
	c.head, c.rev, c.cluster = entry, frame.Rev, cmp.Or(frame.Cluster, c.cluster)
	return nil
}

func (c *usedContent) applyTopic(e *topicEntry) error {
	if err := e.Topic.Validate(); err != nil {
		return err
	}
	t := topicOf(e.Topic)
	if e.Dropped {
		delete(c.topics, t)
		return nil
	}
	for _, kept := range e.Retained {
		if _, err := follow.DecodeRecord(kept.Record); err != nil {
			return err
		}
	}
	saved := c.topics[t]
	saved.lasting, saved.used, saved.retained = e.Lasting, e.Used, e.Retained
	c.topics[t] = saved
	return nil
}

// usedFile reads and writes the file of a follower.
type usedFile struct {
	cachefile.Monitor
	u        *follower
	readOnly bool

	savedAt atomic.Int64 // the time in the file, in Unix seconds
	touched atomic.Bool  // the next save must write even if nothing has changed

	mu struct { // held while the file is written
		sync.Mutex
		content  *usedContent
		journal  *cachefile.Journal // nil if the base file must be written
		baseSize int64
		baseSum  [sha256.Size]byte
		baseTime time.Time // the time in the base file
		ended    bool      // the last save is done, so the file may belong to another catalog
		// checked is when the files were last verified, and modified is the base file's modification
		// time at that point.
		checked, modified time.Time
	}
}

// maxAge returns the age after which the file is no longer used.
func (f *usedFile) maxAge() time.Duration {
	return cmp.Or(max(f.u.c.cfg.MaxAge, 0), cache.DefaultMaxAge)
}

// read reads the base file and its journal into f.mu.content.
func (f *usedFile) read() error {
	base, err := cachefile.ReadTopicsBase(f.Path)
	if err != nil {
		return err
	}
	c := &usedContent{topics: map[Topic]savedTopic{}}
	apply := func(entry []byte, _ int64) error {
		if err := c.applyEntry(entry); err != nil {
			return fmt.Errorf("%w: %w", cachefile.ErrUnusable, err)
		}
		return nil
	}
	if err := apply(base.Entry(), 0); err != nil {
		return err
	}
	f.mu.baseTime = c.head.Time
	journal, err := cachefile.OpenJournal(f.Path+cachefile.JournalSuffix, base.Sum(), apply)
	if err != nil {
		return err
	}
	f.mu.content, f.mu.journal, f.mu.baseSize, f.mu.baseSum = c, journal, int64(len(base)), base.Sum()
	return nil
}

// load stages the file's topics in a new follower.
func (f *usedFile) load() {
	if !f.Load(f.read) {
		return
	}
	u, c, log, now := f.u, f.mu.content, f.Log, time.Now()
	usable := c.cluster != nil && c.topics[Topic{kind: kindBase}].known
	if limit := f.maxAge(); usable && now.Sub(c.head.Time) > limit {
		// The file still says which topics to follow.
		log.Warn("the cache file is too old to be used", "file", f.Path, "time", c.head.Time, "limit", limit)
		usable = false
	}
	b := newBuilder(nil)
	for t, saved := range c.topics {
		sub := u.addLocked(t)
		sub.lasting, sub.lastUsed, sub.added = saved.lasting, notAfterNow(saved.used.Add(useStep)), (time.Time{})
		if usable && saved.known {
			sub.state = &topicState{sub: sub, history: c.cluster.History, digest: saved.digest, rev: saved.rev, items: saved.items}
			b.retainEntries(saved.retained, c.rev)
			u.staged = append(u.staged, sub)
		}
	}
	u.mu.added, u.all.lastUsed = 0, notAfterNow(c.head.AllUsed)
	if usable {
		log.Info("serving the cache file until the store has been read", "file", f.Path, "topics", len(c.topics)-1, "revision", c.rev, "time", c.head.Time)
		u.cluster, u.rev, u.fromFile, u.sites = c.cluster, c.rev, true, []*Snapshot{b.publish(c.rev, now)}
		u.syncedAt, u.mu.confirmed = notAfterNow(c.head.Time), notAfterNow(c.head.Time)
	}
	u.saved = c.head
}

// modifiedAfter reports whether the cache file a exists and was written after b.
func modifiedAfter(a, b string) bool {
	modified := func(path string) (t time.Time) {
		for _, name := range []string{path, path + cachefile.JournalSuffix} {
			info, err := os.Stat(name)
			if err != nil {
				break
			}
			if info.ModTime().After(t) {
				t = info.ModTime()
			}
		}
		return t
	}
	return modified(a).After(modified(b))
}
