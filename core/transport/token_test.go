package transport

import (
	"errors"
	"net"
	"strings"
	"testing"
)

func TestConnectionsRequireASharedToken(t *testing.T) {
	old, next := []byte("old secret"), []byte("next secret")
	for _, c := range []struct {
		name         string
		server, peer Tokens
		want         error
	}{
		{"the same", Tokens{old}, Tokens{old}, nil},
		{"while they are exchanged", Tokens{old, next}, Tokens{next, old}, nil},
		{"another", Tokens{old}, Tokens{next}, ErrRefused},
		{"none shown", Tokens{old}, nil, ErrRefused},
		{"none asked for", nil, Tokens{old}, ErrToken},
	} {
		l := listen(t, "127.0.0.1:0")
		stop := ServeInfo(t.Context(), []net.Listener{l}, c.server, []byte("a visitor"))
		got, err := FetchInfo(t.Context(), urlOf(l), c.peer.Dial(nil))
		if !errors.Is(err, c.want) || err == nil && string(got) != "a visitor" {
			t.Errorf("%s: a joiner responded %q, %v", c.name, got, err)
		}
		stop() // stopping does not close the listener

		tr := Open(Config{Listeners: []net.Listener{l}, Self: 1, ClusterID: 7, Handler: newInbox(), Tokens: c.server})
		got, err = RequestJoin(t.Context(), urlOf(l), []string{"http://me:1"}, []byte("x"), c.peer.Dial(nil))
		if !errors.Is(err, c.want) || err == nil && string(got) != "x at [http://me:1]" {
			t.Errorf("%s: a member responded %q, %v", c.name, got, err)
		}
		if err != nil && !strings.Contains(err.Error(), "--join-token-file") {
			t.Errorf("%s: %v names no remedy", c.name, err)
		}
		tr.Close()
	}
}
