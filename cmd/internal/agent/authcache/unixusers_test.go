package authcache

import (
	"log/slog"
	"testing"

	"github.com/musterhq/muster/internal/protocol/relayed"
)

func TestUnixUsersShareNoStream(t *testing.T) {
	local := &Local{Token: relayed.NewLocalToken(), Node: "h1"}
	c := NewCallers(Config{Local: local, Logger: slog.New(slog.DiscardHandler)}, nil, DefaultUser{})
	seen := map[Identity]string{}
	for _, cl := range []*Caller{c.local, c.unixCaller("ann"), c.unixCaller("bob")} {
		token := c.keepLoggedIn(cl)
		if other, ok := seen[c.IdentityOf(token)]; ok {
			t.Errorf("%s would get the events of %s", cl.localUser, other)
		}
		seen[c.IdentityOf(token)] = cl.localUser
		if got := CallerOf(c.WithToken(t.Context(), token)); got != cl {
			t.Errorf("the token of %s stands for %s", cl.localUser, got.localUser)
		}
	}
}
