package agent

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestRolesAreEnforcedAfterRebootDuringOutage(t *testing.T) {
	c := startCluster(t, 1)
	h := newHost(t, c.Endpoints(), "h", enableAuth(t, c), service("web", "10.0.0.1"), service("db", "10.0.0.2"))
	ctl(t, c, addUser("narrow", "read", "/muster/v1/inst/default/web/")...)
	ctl(t, c, addUser("former", "readwrite", "/muster/")...)
	h.awaitAddresses("db", "10.0.0.2")
	eventually(t, "an unknown name, though the agent may not read /skydns/", "NXDOMAIN", func() string { return resolve(h.dns, "x.muster.internal.").text })
	login := call("POST", member(c), "/v3/auth/authenticate", `{"name":"narrow","password":"secret"}`)
	token := regexp.MustCompile(`"token":"([^"]+)`).FindStringSubmatch(login)[1]

	equal(t, "a write of the default user", register(h.http, "new", "10.0.0.3"), "403")
	equal(t, "a write with a reader's token", register(h.http, "new", "10.0.0.3", "Authorization", "Bearer "+token), "403")
	equal(t, "a write of a writer", register("former:secret@"+h.http, "new", "10.0.0.3"), "200")
	equal(t, "a wrong token", lookup(h.http, "web", "Authorization", "wrong").text, "401")
	equal(t, "a write for another site", register("former:secret@"+h.http, "new", "10.0.0.4", "Origin", "http://site.example"), "403")
	equal(t, "another host name", lookup(h.http, "web", "Host", "site.example").text, "421")

	next := follow(t, "former:secret@"+h.http, "new")
	contains(t, next(), "snapshot", "10.0.0.3")
	ctl(t, c, "user revoke-role former former")
	eventually(t, "a revoked role", "403", func() string { return lookup("former:secret@"+h.http, "web").text })
	equal(t, "a write of root", register("root:secret@"+h.http, "new", "10.0.0.5"), "200")
	equal(t, "the stream of a revoked role", next(), "end")

	const want = "10.0.0.1 10.0.0.1 10.0.0.1 403, 10.0.0.2 403 403 403, "
	sights := func() (all string) {
		for _, name := range []string{"web", "db"} {
			all += fmt.Sprintf("%s %s %s %s, ", lookup(h.http, name).text, lookup("narrow:secret@"+h.http, name).text,
				lookup(h.http, name, "Authorization", token).text, lookup("former:secret@"+h.http, name).text)
		}
		return all
	}
	eventually(t, "with the cluster", want, sights)
	c.Kill(0)
	equal(t, "without it", sights(), want)
	h.stop()
	h.reboot()
	equal(t, "after a reboot", sights(), want)
	equal(t, "a wrong password", lookup("narrow:wrong@"+h.http, "web").text, "503")
	equal(t, "a new question", lookup("narrow:secret@"+h.http, "new").text, "503")
	stored, err := os.ReadFile(filepath.Join(h.dir, "data", "permits"))
	if text := string(stored) + h.log.String(); err != nil || strings.Contains(text, "secret") || strings.Contains(text, token) {
		t.Errorf("credentials are stored or logged (%v): %s", err, text)
	}
}

func TestAnonymousCallerDoesNotGetAgentIdentity(t *testing.T) {
	slot.Parallel(t)
	dir := t.TempDir()
	for _, args := range []string{"pki init", "pki issue member m 127.0.0.1", "pki issue client root"} {
		run(dir, strings.Fields(args)...)
	}
	endpoint := "https://" + cluster.FreeAddr(t)
	server, err := program.Start(program.NewOutput(), dir, nil, muster, "server", "--dns-listen=", "--listen-client-urls="+endpoint,
		"--listen-peer-urls=http://"+cluster.FreeAddr(t), "--cert-file=pki/m/server.crt", "--key-file=pki/m/server.key",
		"--trusted-ca-file=pki/m/ca.crt", "--client-cert-auth")
	must.Do(t, err)
	defer server.Kill()
	h := newHost(t, []string{endpoint}, "h", fmt.Sprintf("cacert: %s/ca.crt\ncert: %[1]s/client.crt\nkey: %[1]s/client.key", dir+"/pki/root"),
		service("web", "10.0.0.1"))
	h.awaitAddresses("web", "10.0.0.1")
	for _, command := range []string{"user add root:secret", "auth enable"} {
		run(dir, strings.Fields("ctl --command-timeout=1m --cacert=pki/root/ca.crt --cert=pki/root/client.crt --key=pki/root/client.key --endpoints="+endpoint+" "+command)...)
	}
	equal(t, "a write", register(h.http, "new", "10.0.0.2"), "401")
	eventually(t, "a lookup", "401", func() string { return lookup(h.http, "web").text })
	equal(t, "a write with a password", register("root:secret@"+h.http, "new", "10.0.0.2"), "200")
}
