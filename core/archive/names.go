package archive

import (
	"encoding/hex"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/identity/historyid"
)

const (
	// ManifestName is the name of the object that marks a destination as an archive.
	ManifestName = "archive.json"
	// VerifiedPrefix starts the name of every [Verification].
	VerifiedPrefix = "verified/"
	// EncryptedSuffix ends the name of an encrypted base or segment.
	EncryptedSuffix = ".age"

	startLayout = "20060102T150405Z"
	timeLayout  = "20060102T150405.000000000Z"

	// maxIndex bounds the indexes in names, so that arithmetic on them cannot overflow.
	maxIndex = 1<<63 - 1
)

// An Object is an item of an archive's listing.
type Object struct {
	Name string
	Size int64
}

// A Position identifies the state of a cluster after a log entry.
type Position struct {
	Index    uint64
	Revision int64
	Time     int64 // the running maximum of the commands' times, in Unix nanoseconds
}

// TimelineName returns the name of a new timeline. The random number separates timelines that start
// in the same second.
func TimelineName(start time.Time, history historyid.ID, random uint32) string {
	return fmt.Sprintf("%s-%016x-%016x-%08x", start.UTC().Format(startLayout), history.Lineage, history.History, random)
}

// ParseTimelineName returns the start time and history ID in the name of a timeline.
func ParseTimelineName(name string) (start time.Time, history historyid.ID, ok bool) {
	f := splitFields(name)
	start, _ = time.Parse(startLayout, f.next())
	history = historyid.ID{Lineage: f.hex(), History: f.hex()}
	return start, history, TimelineName(start, history, uint32(f.hex())) == name
}

// A Base describes a stored snapshot.
type Base struct {
	Timeline string
	Position
	Encrypted bool
	Size      int64 // as stored
}

// Name returns the name of the base's object.
func (b Base) Name() string {
	return fmt.Sprintf("%s/base/%020d-%d-%s.db.gz%s", b.Timeline, b.Index, b.Revision, formatTime(b.Time), suffix(b.Encrypted))
}

// A Segment describes a stored run of consecutive log entries.
type Segment struct {
	Timeline    string
	First, Last uint64 // the indexes of the first and last entry
	Revision    int64  // a lower bound of the revision after the last entry
	Time        int64  // the running maximum of the commands' times, in Unix nanoseconds
	Digest      Digest // of the last entry
	Encrypted   bool
	Size        int64 // as stored
}

// Name returns the name of the segment's object.
func (s Segment) Name() string {
	return fmt.Sprintf("%s/log/%020d-%020d-%d-%s-%x.gz%s", s.Timeline, s.First, s.Last, s.Revision, formatTime(s.Time), s.Digest[:], suffix(s.Encrypted))
}

// SegmentPrefix starts the names of a timeline's segments whose first entry has the given index.
func SegmentPrefix(timeline string, first uint64) string {
	return fmt.Sprintf("%s/log/%020d-", timeline, first)
}

// Anchor returns the anchor of the segment's last entry.
func (s Segment) Anchor() Anchor { return Anchor{Index: s.Last, Digest: s.Digest} }

// End returns the position after the segment's last entry.
func (s Segment) End() Position { return Position{Index: s.Last, Revision: s.Revision, Time: s.Time} }

// A Pruned marker records that the states from index First to index Last have expired. Unless the
// timeline ends there, a base with the index Last+1 was kept.
type Pruned struct {
	Timeline    string
	First, Last uint64
}

// Name returns the name of the marker's object.
func (p Pruned) Name() string {
	return fmt.Sprintf("%s/pruned/%020d-%020d", p.Timeline, p.First, p.Last)
}

// A Verification is the result of replaying a timeline from the base at BaseIndex to LastIndex.
type Verification struct {
	Timeline             string
	BaseIndex, LastIndex uint64
	Time                 time.Time // when the verification ended
	OK                   bool
	// Reason explains a failure. It is the content of the object, so a [Catalog] leaves it empty.
	// It is stored unencrypted and must not hold users' data.
	Reason string
}

// Name returns the name of the verification's object.
func (v Verification) Name() string {
	result := "failed"
	if v.OK {
		result = "ok"
	}
	return fmt.Sprintf("%s%s-%020d-%020d-%s.%s", VerifiedPrefix, v.Timeline, v.BaseIndex, v.LastIndex, v.Time.UTC().Format(timeLayout), result)
}

// ValidName reports whether name is the name of a base, a segment or a marker.
func ValidName(name string) bool { return parseObject(Object{Name: name}) != nil }

// parseObject returns the Base, Segment, Pruned or Verification that o is, or nil. It accepts a
// name only if formatting the result gives the same name, so no field needs its own syntax check.
func parseObject(o Object) any {
	if rest, ok := strings.CutPrefix(o.Name, VerifiedPrefix); ok {
		f := splitFields(rest)
		v := Verification{
			Timeline:  strings.Join([]string{f.next(), f.next(), f.next(), f.next()}, "-"),
			BaseIndex: f.number(), LastIndex: f.number(), Time: time.Unix(0, f.time()).UTC(), OK: strings.HasSuffix(rest, ".ok"),
		}
		if _, _, ok := ParseTimelineName(v.Timeline); ok && v.Name() == o.Name {
			return v
		}
		return nil
	}
	timeline, rest, _ := strings.Cut(o.Name, "/")
	if _, _, ok := ParseTimelineName(timeline); !ok {
		return nil
	}
	kind, rest, _ := strings.Cut(rest, "/")
	f, encrypted := splitFields(rest), strings.HasSuffix(rest, EncryptedSuffix)
	switch kind {
	case "base":
		b := Base{timeline, Position{f.number(), int64(f.number()), f.time()}, encrypted, o.Size}
		if b.Name() == o.Name {
			return b
		}
	case "log":
		s := Segment{timeline, f.number(), f.number(), int64(f.number()), f.time(), f.digest(), encrypted, o.Size}
		if s.Name() == o.Name && 0 < s.First && s.First <= s.Last {
			return s
		}
	case "pruned":
		p := Pruned{timeline, f.number(), f.number()}
		if p.Name() == o.Name && p.First <= p.Last {
			return p
		}
	}
	return nil
}

func formatTime(ns int64) string { return time.Unix(0, ns).UTC().Format(timeLayout) }

func suffix(encrypted bool) string {
	if encrypted {
		return EncryptedSuffix
	}
	return ""
}

// fields reads the hyphen-separated parts of a name. A malformed part yields an arbitrary value.
type fields struct{ rest string }

func splitFields(s string) *fields { return &fields{s} }

func (f *fields) next() (part string) {
	part, f.rest, _ = strings.Cut(f.rest, "-")
	return part
}

func (f *fields) number() uint64 {
	n, _ := strconv.ParseUint(f.next(), 10, 64)
	return min(n, maxIndex)
}

func (f *fields) hex() uint64 {
	n, _ := strconv.ParseUint(f.next(), 16, 64)
	return n
}

func (f *fields) time() int64 {
	part := f.next()
	t, _ := time.Parse(timeLayout, part[:min(len(part), len(timeLayout))])
	return t.UnixNano()
}

func (f *fields) digest() (d Digest) {
	part, _, _ := strings.Cut(f.next(), ".")
	b, _ := hex.DecodeString(part)
	copy(d[:], b)
	return d
}
