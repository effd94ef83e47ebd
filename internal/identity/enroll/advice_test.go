package enroll

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/base/termescape"
)

func TestAMachineSuppliesTheRightsThatItsClusterHasForgotten(t *testing.T) {
	for _, c := range []struct {
		kind   Kind
		rights Rights
		want   string
	}{
		{Agent, Rights{Group: "shop", Services: []string{"default/web"}, Roles: []string{"conf"}}, "--group shop"},
		{Agent, Rights{Group: "pods", Ephemeral: time.Minute}, "--group pods --ephemeral"},
		{Agent, Rights{Group: "pods", Ephemeral: time.Hour}, "--group pods --ephemeral --free-after 1h0m0s"},
		{Agent, Rights{Services: []string{"default/web"}}, "--services default/web --no-roles"},
		{Agent, Rights{Services: []string{"a/*"}, Roles: []string{"$x y"}}, `--services 'a/*' --role '$x y'`},
		{Client, Rights{Roles: []string{"a", "link-eu"}}, "--role a,link-eu"},
		{Client, Rights{}, "--no-roles"},
		{Link, Rights{Roles: []string{"link-eu"}}, "--dc eu"},
		{Link, Rights{Roles: []string{"a", "copy-us", "z"}}, "--dc us --writer --role a,z"},
		{Link, Rights{Roles: []string{"custom"}}, "--role custom"},
	} {
		refusal := &Refusal{Code: IdentityUnknown, Message: "unknown: " + AskForRights(c.kind, "n")}
		err := FillRights(refusal, c.kind, "n", c.rights.Flags(c.kind, true)...)
		want := "unknown: create a token with " +
			termescape.Command("muster ctl token create --for %s --name n %s", c.kind, c.want)
		if !strings.HasPrefix(err.Error(), want) || !errors.Is(err, refusal) {
			t.Errorf("got  %v\nwant %s", err, want)
		}
	}
}

func TestAMachineDoesNotOverrideTheRightsThatItsClusterKnows(t *testing.T) {
	revoked := errors.New(AdviseToken(Agent, "n"))
	if err := FillRights(revoked, Agent, "n", "--group", "old"); err.Error() != revoked.Error() {
		t.Errorf("got %v, want %v", err, revoked)
	}
}
