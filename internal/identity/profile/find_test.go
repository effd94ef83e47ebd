package profile

import (
	"crypto/tls"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/testutil/enrolltest"
	"github.com/musterhq/muster/internal/testutil/program"
)

func TestFindUsesAProfileOnlyForItsCluster(t *testing.T) {
	t.Parallel()
	in := places{user: t.TempDir(), system: newDir(t)}
	ca := enrolltest.NewCA(nil)
	prod, added, staging, shared, packaged, foreign := enrolltest.Start(t, ca), enrolltest.Start(t, ca), startMember(t), startMember(t), startMember(t), startMember(t)
	for name, m := range map[string]*enrolltest.Member{Default: prod, "app": prod, "staging": staging, "one": shared, "two": shared} {
		enrollAt(t, m, filepath.Join(in.user, name))
	}
	enrollAt(t, packaged, in.system)
	token := foreign.Token()
	token.Kind = enroll.Agent
	_, err := Enroll(t.Context(), filepath.Join(in.user, "agent"), token, "web-1", nil)
	check(t, err)
	plain := enrolltest.Listen(t, func(c net.Conn) {
		io.WriteString(c, "HTTP/1.0 400 Bad Request\r\n\r\n")
		io.Copy(io.Discard, c)
	})
	down := enrolltest.Broken(t)

	expect := func(choice, endpoints, want string) {
		t.Helper()
		got := "nothing"
		if p, err := in.find(choice, strings.Fields(endpoints)); err != nil {
			got = err.Error()
		} else if p != nil {
			got = "use " + filepath.Base(p.Dir())
		}
		if !strings.Contains(got, want) {
			t.Errorf("profile %q with endpoints %q: got %q, want %q", choice, endpoints, got, want)
		}
	}
	for _, c := range [][3]string{
		{"", "", "use default"},
		{None, "", "nothing"},
		{"staging", "", "use staging"},
		{in.system, "", "use p"},
		{"missing", "", "there is no profile in"},
		{"..", "", "starts with a dot"},
		{filepath.Join(in.user, "agent"), "", "only 'muster agent' may use"},

		{"", prod.Address, "use default"},
		{"", "https://" + staging.Address + "/", "use staging"},
		{"", strings.Replace(staging.Address, "127.0.0.1", "localhost", 1), "use staging"},
		{"", packaged.Address, "use p"},
		{"", added.Address, "use default"},
		{"", prod.Address + " " + down, "use default"},
		{"", shared.Address, `"one" and "two" both belong`},
		{"", "http://" + prod.Address, "nothing"},
		{"", prod.Address + " " + staging.Address, "nothing"},
		{"", prod.Address + " " + plain, "nothing"},
		{"", foreign.Address, "nothing"},
		{"", down, "nothing"},

		{"app", added.Address, "use app"},
		{"app", staging.Address, "is not a TLS endpoint of the cluster"},
		{"app", "http://" + prod.Address, "is not a TLS endpoint of the cluster"},
		{"app", plain, "is not a TLS endpoint of the cluster"},
	} {
		expect(c[0], c[1], c[2])
	}
	if calls := added.Calls(); len(calls) > 0 {
		t.Errorf("looking for a profile sent %v", calls)
	}

	// A login must not fall back to plain text because a member is still starting.
	starting := enrolltest.Listen(t, func(c net.Conn) {
		tls.Server(c, &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return nil, io.ErrNoProgress }}).Handshake()
	})
	expect("", starting, "nothing")
	in.login = true
	expect("", starting, "unknown whether it belongs to a profile's cluster")
	expect("", starting+" "+added.Address, "use default")
	for _, other := range []string{"http://" + starting, "https://" + starting, plain, down, foreign.Address} {
		expect("", other, "nothing")
	}
	in.login = false

	// Damage matters only where the profile would be used.
	standard := filepath.Join(in.user, Default)
	writeFiles(t, standard, map[string]string{keyFile: ""})
	expect("", prod.Address, "damaged")
	writeFiles(t, standard, map[string]string{recordFile: ""})
	expect("", "", "damaged")
	expect("", staging.Address, "use staging")
	expect("", plain, "nothing")

	check(t, os.RemoveAll(standard))
	expect("", "", "use p")
	check(t, os.RemoveAll(in.system))
	expect("", "", "nothing")
	check(t, os.Rename(filepath.Join(in.user, "agent"), standard))
	expect("", "", "only 'muster agent' may use")
}

func TestTestsCanHideTheDevelopersProfiles(t *testing.T) {
	home := t.TempDir()
	for _, name := range []string{"HOME", "XDG_CONFIG_HOME", "AppData"} {
		t.Setenv(name, home)
	}
	t.Setenv(systemVariable, os.DevNull)
	dir, err := Dir("")
	check(t, err)
	enrollAt(t, startMember(t), dir)
	if p, err := Find("", nil); p == nil {
		t.Fatalf("the default profile was not found: %v", err)
	}
	t.Setenv(hiddenVariable, "") // restores the variable afterwards
	program.HideProfiles()
	if p, err := Find("", nil); p != nil || err != nil {
		t.Errorf("got %v, %v; want no profile", p, err)
	}
}
