package server

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/core/issuer/keyring"
)

func TestEnrolledMemberFollowsItsName(t *testing.T) {
	const gone, kept, name = "192.0.2.1", "127.0.0.2", "localhost"
	if !canListen(kept) {
		t.Skip("this system has only one loopback address")
	}
	const moved = "[127.0.0.1:4000] [localhost:4000] [127.0.0.1:4001] [localhost:4001]"
	for _, c := range []struct {
		about, listen, client, peer string
		resolved                    bool
		args, want                  string
	}{
		{"the address is gone", gone, name, name, false, "", moved},
		{"flags repeat the name", gone, name, name, true, "--advertise-client-urls=https://localhost:4000", moved},
		{"the name has moved", kept, name, name, true, "", moved},
		{
			"the name is a proxy's", kept, name, name, false, "",
			"[127.0.0.2:4000] [localhost:4000] [127.0.0.2:4001] [localhost:4001]",
		},
		{
			"only peers use the name", gone, gone, name, false, "",
			"[127.0.0.1:4000] [127.0.0.1:4000] [127.0.0.1:4001] [localhost:4001]",
		},
		{
			"no name", gone, gone, gone, false, "",
			"[192.0.2.1:4000] [192.0.2.1:4000] [192.0.2.1:4001] [192.0.2.1:4001]",
		},
		{
			"a flag sets the address", kept, name, name, true, "--listen-peer-urls=https://127.0.0.2:4001",
			"[127.0.0.1:4000] [localhost:4000] [127.0.0.2:4001] [localhost:4001]",
		},
		{
			"all addresses", "0.0.0.0", name, name, false, "",
			"[0.0.0.0:4000] [localhost:4000] [0.0.0.0:4001] [localhost:4001]",
		},
	} {
		dir := savedMember(t, "--init=127.0.0.1")
		saved := savedSettings{
			Name: "m2", Host: c.listen, ClientResolved: c.resolved, PeerResolved: c.resolved,
			Peers:  []string{"https://127.0.0.1:1"},
			Client: sideURLs{[]string{httpsURL(c.listen, "4000")}, []string{httpsURL(c.client, "4000")}},
			Peer:   sideURLs{[]string{httpsURL(c.listen, "4001")}, []string{httpsURL(c.peer, "4001")}},
		}
		if err := saved.save(keyring.Dir(dir)); err != nil {
			t.Fatal(err)
		}
		if cfg, err := prepared(t, dir, nil, strings.Fields(c.args)...); err != nil || describeURLs(cfg) != c.want {
			t.Errorf("%s: %s, %v; want %s", c.about, describeURLs(cfg), err, c.want)
		}
	}
}
