package join

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
)

// The side of a member that is asked to take another one in; see seek.go for that one's.

// ErrNameTaken refuses a second member of a name elsewhere: it may be a command line that was
// copied and not changed, and nothing tells that the first one is gone.
var ErrNameTaken = errors.New("a member of that name belongs to the cluster: if it is gone for good, run `muster ctl member remove` with its id; otherwise give this one another --name")

// ErrNotThere: what a newcomer says to be its URL does not lead to it.
var ErrNotThere = errors.New("this member does not answer at the peer URL that it says to have: correct --initial-advertise-peer-urls, or what stands between")

// ErrTakenBack: its next start has another random name, and so another id.
var ErrTakenBack = errors.New("this member was removed before it had joined: start it again if it is to belong to the cluster")

// Admission says which change of the members comes next for one to join that is reached at urls
// and has no data: first whoever was there before is removed, then it is added as a learner.
// done: it may join as it is.
//
// It gets an id that belongs to visitor, its random name, however often and of whomever it asks. No other id will do, though its
// member have no name yet: that may have run and lost its disk before it told one, and the leader counts on what it had.
//
// Invariant: a member is removed only if it had run before its URL was found to lead to one
// without data (see Visited). So it is gone, and not who is just about to join.
func Admission(v *machine.View, name string, urls []string, visitor string) (c membership.Change, done bool, err error) {
	id := visitorID(urls, visitor)
	urls = slices.Sorted(slices.Values(urls))
	for _, p := range v.Members {
		same := slices.Equal(slices.Sorted(slices.Values(p.PeerURLs)), urls)
		shares := slices.ContainsFunc(urls, func(u string) bool { return slices.Contains(p.PeerURLs, u) })
		switch {
		case same && p.ID == id:
			return c, true, nil
		case shares && (p.Name == "" || p.Name == name):
			return membership.Change{Op: membership.Remove, Member: membership.Member{ID: p.ID}}, false, nil
		case shares:
			return c, false, fmt.Errorf("%v belongs to member %s, which runs under the name %q: %w", urls, membership.FormatID(p.ID), p.Name, ErrOtherName)
		case p.Name == name:
			return c, false, fmt.Errorf("%w (%s at %v)", ErrNameTaken, membership.FormatID(p.ID), p.PeerURLs)
		}
	}
	c = membership.Change{Op: membership.AddLearner, Member: membership.Member{ID: id, PeerURLs: urls, IsLearner: true}}
	set, err := membership.NewSet(v.Members, v.RemovedMembers)
	if err != nil {
		return c, false, err
	}
	set.SetMaxLearners(int(v.Settings.MaxLearners))
	// It asks again several times a second: in the log that would keep others from changing the members.
	if err := set.Check(c); errors.Is(err, membership.ErrTooManyLearners) {
		return c, false, err
	}
	return c, false, nil
}

func visitorID(urls []string, visitor string) uint64 {
	return membership.MemberID(urls, "visitor "+visitor, 0)
}

// Visited makes sure that whoever has no data and calls itself visitor is at one of urls.
func Visited(ctx context.Context, ask func(context.Context, string) ([]byte, error), urls []string, visitor string) error {
	var errs []error
	for _, u := range urls {
		b, err := ask(ctx, u)
		var info Info
		if err == nil {
			err = json.Unmarshal(b, &info)
		}
		if err == nil && info.Visitor == visitor && visitor != "" {
			return nil
		}
		if err == nil {
			err = errors.New("another member answers")
		}
		errs = append(errs, fmt.Errorf("%s: %w", u, err))
	}
	return fmt.Errorf("%w: %w", ErrNotThere, errors.Join(errs...))
}

// Answer is what a member says to an Application that led to err, which is final if it is one of those.
func Answer(err error, final ...error) []byte {
	var answer admission
	if err != nil {
		answer = admission{Error: err.Error(), Final: slices.ContainsFunc(final, func(f error) bool { return errors.Is(err, f) })}
	}
	b, err := json.Marshal(answer)
	if err != nil {
		panic(err) // two plain fields
	}
	return b
}
