package machine

import (
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/musterhq/muster/internal/base/pbwire"
)

// This file encodes the bodies of the commands that members issue themselves.

// EncodeLeaseExpire returns the body of a LeaseExpire command, which takes effect only if it is
// applied in the given term.
func EncodeLeaseExpire(term uint64, ids []int64) []byte {
	b := pbwire.AppendInt(nil, 1, int64(term))
	for _, id := range ids {
		b = pbwire.AppendInt(b, 2, id)
	}
	return b
}

func parseLeaseExpire(b []byte) (term uint64, ids []int64, err error) {
	for len(b) > 0 {
		f, rest, err := pbwire.Next(b)
		if err != nil {
			return 0, nil, err
		}
		b = rest
		switch {
		case f.Type != protowire.VarintType:
		case f.Num == 1:
			term = f.Uint
		case f.Num == 2:
			ids = append(ids, int64(f.Uint))
		}
	}
	return term, ids, nil
}

// EncodeLeaseCheckpoint returns the body of a LeaseCheckpoint command that records the remaining
// seconds of one lease, or clears them if remaining is 0.
func EncodeLeaseCheckpoint(id, remaining int64) []byte {
	b, at := pbwire.BeginMessage(nil, 1)
	return pbwire.EndMessage(pbwire.AppendInt(pbwire.AppendInt(b, 1, id), 2, remaining), at)
}

// EncodeHashCheck returns the body of a HashCheck command for a View's Index and Hash.
func EncodeHashCheck(index, hash uint64) []byte {
	b := pbwire.AppendInt[int64](nil, 1, stateVersion)
	b = pbwire.AppendInt(b, 2, int64(index))
	return pbwire.AppendInt(b, 3, int64(hash))
}

// parseHashCheck decodes the body of a HashCheck, or the same fields of a HashVerdict. The boolean
// result reports whether the hash can be compared with this member's hash. It is false if an
// earlier release computed the hash with a different hash version.
func parseHashCheck(b []byte) (index, hash uint64, comparable bool, err error) {
	var version, i, h int64
	if err := parseInts(b, &version, &i, &h); err != nil {
		return 0, 0, false, err
	}
	if version > stateVersion {
		return 0, 0, false, fmt.Errorf("%w: hash version %d", ErrUnknownCommand, version)
	}
	return uint64(i), uint64(h), version == stateVersion, nil
}

// A Verdict is the decision on which members are wrong after their state hashes differed at a log
// index. It holds the hash that a majority of the voters share, and the members whose hash differs.
// If no hash has a majority, Undecided is set and Diverged lists the members that disagree.
type Verdict struct {
	Index, Hash uint64
	Diverged    []uint64 // member IDs
	Undecided   bool
}

// Encode returns the body of a HashVerdict command.
func (v Verdict) Encode() []byte {
	b := EncodeHashCheck(v.Index, v.Hash)
	for _, id := range v.Diverged {
		b = pbwire.AppendInt(b, 4, int64(id))
	}
	return pbwire.AppendBool(b, 5, v.Undecided)
}

func parseVerdict(b []byte) (v Verdict, comparable bool, err error) {
	if v.Index, v.Hash, comparable, err = parseHashCheck(b); err != nil {
		return v, false, err
	}
	for len(b) > 0 {
		f, rest, err := pbwire.Next(b)
		if err != nil {
			return v, false, err
		}
		b = rest
		switch {
		case f.Type != protowire.VarintType:
		case f.Num == 4:
			v.Diverged = append(v.Diverged, f.Uint)
		case f.Num == 5:
			v.Undecided = f.Uint != 0
		}
	}
	return v, comparable, nil
}

// EncodeClusterVersion returns the body of a ClusterVersion command.
func EncodeClusterVersion(version string) []byte { return pbwire.AppendBytes(nil, 1, []byte(version)) }

// EncodeMemberAttributes returns the body of a MemberAttributes command, which publishes a member's
// name and client URLs.
func EncodeMemberAttributes(id uint64, name string, clientURLs []string) []byte {
	b, at := pbwire.BeginMessage(pbwire.AppendInt(nil, 1, int64(id)), 2)
	b = pbwire.AppendBytes(b, 1, []byte(name))
	for _, u := range clientURLs {
		b = pbwire.AppendBytes(b, 2, []byte(u))
	}
	return pbwire.EndMessage(b, at)
}
