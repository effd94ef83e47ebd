package profile

import (
	"maps"
	"testing"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/testutil/enrolltest"
)

func TestOnlyAQuorumDeclaresATokenForeign(t *testing.T) {
	t.Parallel()
	m, dir := startMember(t), newDir(t)
	p, token := enrollAt(t, m, dir), startMember(t).Token()
	before := files(t, dir)
	if foreign, err := p.IsForeign(t.Context(), token); foreign || err == nil {
		t.Errorf("without a quorum: got %t and %v, want no verdict", foreign, err)
	}

	m.SetAnswer(func(_ enrolltest.Call, r *enroll.Response) bool { r.Confirmed = true; return true })
	if foreign, err := p.IsForeign(t.Context(), token); !foreign {
		t.Errorf("with a quorum: the token is not foreign: %v", err)
	}

	m.Change(func(s *enrolltest.State) { s.Other = enrolltest.NewCA(s.CA); token.Pin = s.Other.Pin() })
	if foreign, err := p.IsForeign(t.Context(), token); foreign || err != nil {
		t.Errorf("during a rotation: got %t and %v for the new CA", foreign, err)
	}
	if !maps.Equal(files(t, dir), before) {
		t.Error("the profile has changed")
	}
}
