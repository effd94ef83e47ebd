package agent

import (
	"fmt"
	"strings"
	"testing"
)

func TestEtcdEndpointRejectsInvalidOrInsecureSettings(t *testing.T) {
	const secure = " --etcd-cert-file c --etcd-key-file k --etcd-trusted-ca-file ca"
	for flags, want := range map[string]string{
		"--etcd-prefixes a/":                              "add --etcd-listen",
		"--etcd-listen https://127.0.0.1:1":               "needs --etcd-cert-file",
		"--etcd-listen :1 --etcd-cert-file c":             "--etcd-key-file",
		"--etcd-listen :1 --etcd-trusted-ca-file ca":      "needs TLS",
		"--etcd-listen :1 --endpoints http://localhost:1": "would call itself",
		"--etcd-listen :1 --cert c":                       "other hosts",
		"--etcd-listen http://:1" + secure:                "use https://",
		"--etcd-listen :1 --cert c" + secure:              "<nil>",
		"--etcd-listen unix:s,[::1]:1 --cert c":           "<nil>",
	} {
		p := new(etcdPart)
		c := newConfig(p)
		if err := c.schema.flags.Parse(strings.Fields(flags)); err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprint(p.validate(c)); !strings.Contains(got, want) {
			t.Errorf("%s: got %s, want %s", flags, got, want)
		}
	}
}
