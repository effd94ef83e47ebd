package join

import (
	"context"
	"errors"
	"reflect"
	"strings"
	"testing"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/membership"
)

func at(id uint64, name string, urls ...string) membership.Member {
	return membership.Member{ID: id, Name: name, PeerURLs: urls}
}

func TestPreviousMemberAtJoinerURLsIsRemovedFirst(t *testing.T) {
	urls := []string{"j2", "j1"}
	id := visitorID(urls, "visitor")
	add := membership.Change{Op: membership.AddLearner, Member: membership.Member{ID: id, PeerURLs: []string{"j1", "j2"}, IsLearner: true}}
	remove := func(id uint64) membership.Change { return membership.Change{Op: membership.Remove, Member: at(id, "")} }
	for name, tc := range map[string]struct {
		other membership.Member
		want  membership.Change
		done  bool
		err   error
	}{
		"a learner, of two that may be": {other: membership.Member{ID: 2, PeerURLs: []string{"b"}, IsLearner: true}, want: add},
		"itself":                        {other: at(id, "", "j2", "j1"), done: true},
		"itself, moved":                 {other: at(id, "", "j1"), want: remove(id)},
		"one without a name":            {other: at(2, "", "j1", "j2"), want: remove(2)},
		"its name, at one of its URLs":  {other: at(2, "j", "b", "j2"), want: remove(2)},
		"another name there":            {other: at(2, "b", "j1"), err: ErrOtherName},
		"its name elsewhere":            {other: at(2, "j", "b"), err: ErrNameTaken},
	} {
		v := &machine.View{Members: []membership.Member{at(1, "a", "a"), tc.other}, Settings: machine.Settings{MaxLearners: 2}}
		if c, done, err := NextChange(v, "j", urls, "visitor"); !reflect.DeepEqual(c, tc.want) || done != tc.done || !errors.Is(err, tc.err) {
			t.Errorf("%s: %+v, %t, %v; want %+v, %t, %v", name, c, done, err, tc.want, tc.done, tc.err)
		}
	}
}

func TestJoinerMustRespondAtOneOfItsURLs(t *testing.T) {
	ask := func(_ context.Context, url string) ([]byte, error) {
		if url == "down" {
			return nil, errors.New("no response")
		}
		return JoinerInfo(strings.TrimPrefix(url, "member"), "")
	}
	for visitor, want := range map[string]error{"first": nil, "last": nil, "absent": ErrWrongURL, "": ErrWrongURL} {
		if err := VerifyURLs(t.Context(), ask, []string{"first", "down", "member", "last"}, visitor); !errors.Is(err, want) {
			t.Errorf("%q: %v, want %v", visitor, err, want)
		}
	}
}
