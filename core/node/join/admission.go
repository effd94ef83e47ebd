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

// This file implements how an existing member admits a new one (a joiner) that asks to be added.
// seek.go has the joiner's side.

// ErrNameTaken means that a member with the same name already exists at other URLs. That member is
// replaced only if it is dead, because the new member's command line may have been copied from it
// by mistake.
var ErrNameTaken = errors.New("the cluster already has a member with this name, which is running: to replace that member, remove it with `muster ctl member remove`; otherwise choose a different --name")

// A NameTakenError is an [ErrNameTaken] that identifies the member.
type NameTakenError struct{ Member membership.Member }

func (e *NameTakenError) Error() string {
	return fmt.Sprintf("%v (%s at %v)", ErrNameTaken, membership.FormatID(e.Member.ID), e.Member.PeerURLs)
}

func (e *NameTakenError) Unwrap() error { return ErrNameTaken }

// ErrWrongURL means that a joiner cannot be reached at its advertised peer URLs.
var ErrWrongURL = errors.New("this member does not answer at its advertised peer URL: correct --initial-advertise-peer-urls, or check firewalls and proxies")

// ErrRemovedEarly means that a new member was removed from the cluster before it had finished
// joining. When it is started again, it uses a new random name and therefore a new ID.
var ErrRemovedEarly = errors.New("this member was removed before it had joined: start it again to rejoin the cluster")

// NextChange returns the next membership change needed to admit a joining member (the joiner),
// which has the given peer URLs and no data. The first change removes any previous member at those
// URLs. The second adds the joiner as a learner. The result done is true if no change is needed.
// Adding first would need another URL, and one more running member for a quorum. A learner is part
// of no quorum, so it may safely lose its disk.
//
// The argument visitor is the joiner's random name. The joiner's ID is derived from it, so repeated
// requests to any member yield the same ID. The joiner must not reuse an existing ID, even that of
// an unnamed member. Such a member may have acknowledged entries and then lost its disk before
// publishing its name.
//
// The caller must call VerifyURLs after NextChange and before proposing the change. This order
// proves that a member to be removed is gone. NextChange finds that member in the cluster first.
// VerifyURLs then shows that its URL leads to a process that has no data and has not joined yet.
func NextChange(v *machine.View, name string, urls []string, visitor string) (c membership.Change, done bool, err error) {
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
			return c, false, &NameTakenError{p}
		}
	}
	c = membership.Change{Op: membership.AddLearner, Member: membership.Member{ID: id, PeerURLs: urls, IsLearner: true}}
	set, err := membership.NewSet(v.Members, v.RemovedMembers)
	if err != nil {
		return c, false, err
	}
	set.SetMaxLearners(int(v.Settings.MaxLearners))
	// Check the learner limit before proposing. Otherwise each retry by the joining member would
	// make a proposal, and those proposals would block other membership changes.
	if err := set.Check(c); errors.Is(err, membership.ErrTooManyLearners) {
		return c, false, err
	}
	return c, false, nil
}

func visitorID(urls []string, visitor string) uint64 {
	return membership.MemberID(urls, "visitor "+visitor, 0)
}

// VerifyURLs checks that at least one of the given URLs leads to the joining member. It recognizes
// that member by its random name, which is passed in the argument visitor.
func VerifyURLs(ctx context.Context, fetch func(context.Context, string) ([]byte, error), urls []string, visitor string) error {
	var errs []error
	for _, u := range urls {
		b, err := fetch(ctx, u)
		var info Info
		if err == nil {
			err = json.Unmarshal(b, &info)
		}
		if err == nil && info.Visitor == visitor && visitor != "" {
			return nil
		}
		if err == nil {
			err = errors.New("a different member responded")
		}
		errs = append(errs, fmt.Errorf("%s: %w", u, err))
	}
	return fmt.Errorf("%w: %w", ErrWrongURL, errors.Join(errs...))
}

// EncodeResponse encodes the response to a Request whose outcome was err. If err matches one of the
// errors in the list final, the response tells the joining member not to retry.
func EncodeResponse(err error, final ...error) []byte {
	var answer response
	if err != nil {
		answer = response{Error: err.Error(), Final: slices.ContainsFunc(final, func(f error) bool { return errors.Is(err, f) })}
	}
	b, err := json.Marshal(answer)
	if err != nil {
		panic(err) // cannot happen: marshaling a string and a bool never fails
	}
	return b
}
