package replay

import (
	"context"
	"errors"
	"slices"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/base/moment"
)

// A search for a time reads this much of the log on each side of it. Further away, it relies on the
// names of the segments, unless they stand still. Names hide a step of the clock only if the cluster
// was nearly idle, and then its log is short.
const (
	searchBytes    = 16 << 20
	searchSegments = 256
)

// A cut is the place before a command: the index of an entry, and the command's number within it.
type cut struct {
	index   uint64
	command int
}

func (c cut) before(d cut) bool {
	return c.index < d.index || c.index == d.index && c.command < d.command
}

// stamps holds the timestamps of an interval. The first span stands for the interval's first base.
type stamps struct {
	spans  []moment.Span
	starts []cut // where each span starts
	unread map[cut]bool
}

// add appends a timestamp. It extends the last span unless that would hide a step, a gap or at.
func (s *stamps) add(place cut, stamp, at int64) {
	last := &s.spans[len(s.spans)-1]
	if len(s.spans) > 1 && stamp >= last.End && stamp-last.Start < int64(time.Second) && (stamp <= at || last.Start > at) {
		last.End = stamp
		return
	}
	s.spans, s.starts = append(s.spans, moment.Span{Start: stamp, End: stamp}), append(s.starts, place)
}

// readStamps returns the timestamps that a search for the time at needs.
func (r *reader) readStamps(ctx context.Context, in archive.Interval, at int64) (*stamps, error) {
	segments, _ := segmentsBetween(r.catalog.Timeline(in.Timeline), in.From.Index, in.To.Index)
	wanted := chooseSegments(segments, in.From.Time, at)
	r.done, r.total = 0, 0
	for _, segment := range wanted {
		r.total += segment.Size
	}
	s := &stamps{spans: []moment.Span{{Start: in.From.Time, End: in.From.Time}}, starts: []cut{{}}, unread: map[cut]bool{}}
	index, latest := in.From.Index, in.From.Time
	// useNames adds the times in the names of the segments that end before the given index.
	useNames := func(before uint64) {
		for ; len(segments) > 0 && segments[0].Last < before; segments = segments[1:] {
			segment := segments[0]
			place := (cut{index: segment.Last})
			if segment.Last > index && segment.Time > latest {
				s.spans, s.starts = append(s.spans, moment.Span{Start: segment.Time, End: segment.Time}), append(s.starts, place)
				index, s.unread[place] = segment.Last, true
			}
			latest = max(latest, segment.Time)
		}
	}
	for part := range r.readLog(ctx, wanted) {
		// Damage is for the replay to report, if it is in the way.
		if part.err != nil && !isUnusable(part.err) && !errors.Is(part.err, archive.ErrVersion) {
			return nil, part.err
		}
		useNames(part.First)
		for _, e := range part.entries {
			if e.Index > index {
				for i, stamp := range timestamps(e) {
					s.add(cut{e.Index, i}, stamp, at)
				}
				index = e.Index
			}
		}
	}
	useNames(in.To.Index + 1)
	return s, nil
}

// chooseSegments returns the segments that are near the time at by their names, and those in which
// the clock may have stepped back. The argument latest is the time before the first segment.
func chooseSegments(segments []archive.Segment, latest, at int64) (wanted []archive.Segment) {
	middle := slices.IndexFunc(segments, func(s archive.Segment) bool { return s.Time > at })
	if middle < 0 {
		middle = len(segments)
	}
	first, last := middle, middle
	for size := int64(0); first > 0 && size < searchBytes && middle-first < searchSegments; first-- {
		size += segments[first-1].Size
	}
	for size := int64(0); last < len(segments) && size < searchBytes && last-middle < searchSegments; last++ {
		size += segments[last].Size
	}
	stalled := false
	for i, s := range segments {
		// A stall begins in the segment before it, and ends in the one after it.
		stalls, ends := s.Time <= latest, stalled
		latest, stalled = max(latest, s.Time), stalls
		begins := i+1 < len(segments) && segments[i+1].Time <= latest
		if first <= i && i < last || begins || stalls || ends {
			wanted = append(wanted, s)
		}
	}
	return wanted
}

// timestamps returns the times of an entry's commands, as far as they can be decoded.
func timestamps(e archive.Entry) (times []int64) {
	if raftpb.EntryType(e.Type) == raftpb.EntryNormal {
		for c, err := range machine.Commands(e.Data) {
			if err != nil {
				break
			}
			times = append(times, c.Time)
		}
	} else if cc := new(raftpb.ConfChangeV2); proto.Unmarshal(e.Data, cc) == nil {
		if c, err := machine.ParseCommand(cc.GetContext()); err == nil {
			times = append(times, c.Time)
		}
	}
	return times
}
