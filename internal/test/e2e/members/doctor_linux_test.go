package members

import (
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// awaitDoctorOutput waits until muster ctl doctor prints all of wants. Some problems take a moment
// to appear or clear.
func awaitDoctorOutput(t *testing.T, args []string, wants ...string) {
	t.Helper()
	var r harness.Result
	defer func() {
		if t.Failed() {
			t.Logf("exit code %d, %s%s", r.Code, r.Stdout, r.Stderr)
		}
	}()
	harness.Eventually(t, fmt.Sprintf("doctor prints %q", wants), func() bool {
		r = harness.RunProgram(t, nil, "", harness.Muster, append([]string{"ctl", "doctor"}, args...)...)
		for _, want := range wants {
			if !strings.Contains(r.Stdout, want) {
				return false
			}
		}
		return (r.Code == 0) == strings.HasPrefix(r.Stdout, "All is well")
	})
}

// Each faulty cluster is repaired with the remedy that the doctor prints.
func TestTheDoctorNamesTheCauseAndARemedyThatWorks(t *testing.T) {
	slot.Parallel(t)
	c := newJoiningCluster(t, 3, "")
	m1, m2, m3 := c.Members[0], c.Members[1], c.Members[2]
	v := harness.NewVolume(t, "400m")
	m3.Dir = filepath.Join(v.Dir, "data")
	for _, m := range c.Members {
		m.Args = append(m.Args, "--quota-backend-bytes=2000000", "--auto-compaction-retention=0")
		m.Launch(t)
	}
	for _, m := range c.Members {
		m.AwaitReady(t)
	}
	args := []string{"--endpoints=" + m1.Client}
	cl := harness.Connect(t, m1.Client)
	harness.Put(t, cl, harness.DisputedKey, harness.TrueValue)
	c.CatchUp(t)
	restart := func(t *testing.T, m *harness.Member, flags ...string) {
		t.Helper()
		m.Stop(t)
		before := m.Args
		m.Args = append(before[:len(before):len(before)], flags...)
		m.Start(t)
		m.Args = before
	}
	ballast := filepath.Join(v.Dir, "ballast")
	for _, c := range []struct {
		name  string
		ail   func(t *testing.T) (heal func(t *testing.T))
		wants []string
	}{
		{"a member is down", func(t *testing.T) func(*testing.T) {
			m2.Kill()
			return func(t *testing.T) { m2.Start(t) }
		}, []string{"m2 is down", "connection refused", "Start it"}},
		{"no quorum", func(t *testing.T) func(*testing.T) {
			m2.Kill()
			m3.Kill()
			return func(t *testing.T) { m2.Launch(t); m3.Launch(t); m2.AwaitReady(t); m3.AwaitReady(t) }
		}, []string{"There is no quorum", "Not running: m2 and m3.", "Start them"}},
		{"a slow disk", func(t *testing.T) func(*testing.T) {
			const syncs = "fsync,fdatasync"
			strace := harness.Start(t, program.NewOutput(), "", nil, prereq.Strace(t),
				"-f", "-p", fmt.Sprint(m2.Cmd.Process.Pid), "-e", "trace="+syncs, "-e", "inject="+syncs+":delay_enter=200000")
			return func(*testing.T) { strace.Kill() }
		}, []string{"m2 has a slow disk"}},
		{"a full disk", func(t *testing.T) func(*testing.T) {
			f := harness.Must[*os.File](t)(os.Create(ballast))
			defer f.Close()
			if _, err := io.CopyN(f, rand.Reader, 1<<30); err == nil {
				t.Fatal("the disk did not fill up")
			}
			return func(t *testing.T) {
				if err := os.Remove(ballast); err != nil {
					t.Fatal(err)
				}
			}
		}, []string{"The disk of m3 is full", "Free space"}},
		{"the quota is near", func(t *testing.T) func(*testing.T) {
			for i := range 17 {
				harness.Put(t, cl, fmt.Sprint("large/", i), strings.Repeat("x", 100_000))
			}
			return func(t *testing.T) {
				sh := shellFor(t, m1)
				compact := awaitAdvice(t, sh, "muster ctl compaction", "REVISION", "$revision")
				r := harness.Must[*clientv3.DeleteResponse](t)(cl.Delete(harness.Within(t, harness.WaitTimeout),
					"large/", clientv3.WithPrefix()))
				sh.Run(t, fmt.Sprintf("revision=%d; %s", r.Header.Revision, compact))
			}
		}, []string{"% of the quota of 2.0 MB", "Compact the history"}},
		{"a wrong client URL", func(t *testing.T) func(*testing.T) {
			restart(t, m2, "--advertise-client-urls=http://"+m3.Client)
			return func(t *testing.T) { restart(t, m2) }
		}, []string{"m2 is running, but does not answer at its advertised client URL, http://" + m3.Client + ": m3 answers there", "--advertise-client-urls"}},
		{"a clock that is off", func(t *testing.T) func(*testing.T) {
			restart(t, m2, "--advertise-client-urls=http://"+startSkewProxy(t, m2.Client))
			return func(t *testing.T) { restart(t, m2) }
		}, []string{"The clock of m2 is 1h0m", "ahead of the others'", "NTP"}},
		{"a diverged member", func(t *testing.T) func(*testing.T) {
			m2.Stop(t)
			harness.AlterCheckpoint(t, m2, harness.TrueValue, harness.ForgedValue)
			m2.Launch(t)
			m2.Wait(t, harness.WaitTimeout)
			return func(t *testing.T) {
				if err := os.RemoveAll(m2.Dir); err != nil {
					t.Fatal(err)
				}
				m2.Start(t)
			}
		}, []string{"m2 has diverged", "Move its data directory aside; if it is started with --join, start it"}},
	} {
		heal := c.ail(t)
		awaitDoctorOutput(t, args, c.wants...)
		heal(t)
		awaitDoctorOutput(t, args, "All is well: 3 members are serving")
		kvs := harness.Get(t, cl, harness.DisputedKey).Kvs
		if len(kvs) != 1 || string(kvs[0].Value) != harness.TrueValue {
			t.Errorf("the key is now %v", kvs)
		}
		if t.Failed() {
			t.Fatalf("that was %s", c.name)
		}
	}
	awaitDoctorOutput(t, []string{"--endpoints=" + m1.Client + ",127.0.0.1:1"}, "No member answers at 127.0.0.1:1 (dial tcp 127.0.0.1:1: connect: connection refused)", "Correct --endpoints")
}

// startSkewProxy starts a proxy that sets the Date of HTTP responses one hour ahead, and returns
// the proxy's address.
func startSkewProxy(t *testing.T, to string) string {
	t.Helper()
	l := harness.Must[net.Listener](t)(net.Listen("tcp", "127.0.0.1:0"))
	t.Cleanup(func() { l.Close() })
	date := regexp.MustCompile(`Date: [^\r]+`)
	go func() {
		for {
			client, err := l.Accept()
			if err != nil {
				return
			}
			server, err := net.Dial("tcp", to)
			if err != nil {
				client.Close()
				continue
			}
			go func() { io.Copy(server, client); server.Close() }()
			go func() {
				defer client.Close()
				b := make([]byte, 64<<10)
				for {
					n, err := server.Read(b)
					later := date.ReplaceAllFunc(b[:n], func(d []byte) []byte {
						at, err := time.Parse("Date: Mon, 02 Jan 2006 15:04:05 GMT", string(d))
						if err != nil {
							return d
						}
						return []byte(at.Add(time.Hour).Format("Date: Mon, 02 Jan 2006 15:04:05 GMT"))
					})
					if _, werr := client.Write(later); err != nil || werr != nil {
						return
					}
				}
			}()
		}
	}()
	return l.Addr().String()
}

func TestTheDoctorSeesACertificateThatIsAboutToExpire(t *testing.T) {
	slot.Parallel(t)
	d := harness.IssueCertificates(t, "m1")
	c := harness.NewCluster(t, 1)
	c.Secure(d)
	m := c.Members[0]
	file := d.Path("m1", "server.crt")
	good := harness.Must[[]byte](t)(os.ReadFile(file))
	block, rest := pem.Decode(good)
	leaf := harness.Must[*x509.Certificate](t)(x509.ParseCertificate(block.Bytes))
	ca := harness.Must[[]byte](t)(os.ReadFile(d.Path("ca.crt")))
	caBlock, _ := pem.Decode(ca)
	keyFile := harness.Must[[]byte](t)(os.ReadFile(d.Path("ca.key")))
	keyBlock, _ := pem.Decode(keyFile)
	key := harness.Must[any](t)(x509.ParsePKCS8PrivateKey(keyBlock.Bytes))
	leaf.NotBefore, leaf.NotAfter = time.Now().Add(-90*24*time.Hour), time.Now().Add(5*time.Hour)
	der := harness.Must[[]byte](t)(x509.CreateCertificate(rand.Reader, leaf,
		harness.Must[*x509.Certificate](t)(x509.ParseCertificate(caBlock.Bytes)), leaf.PublicKey, key))
	if err := os.WriteFile(file, append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), rest...), 0o600); err != nil {
		t.Fatal(err)
	}
	m.Start(t)
	args := append([]string{"--endpoints=https://" + m.Client}, d.User("anne").ClientFlags("")...)
	awaitDoctorOutput(t, args, "The certificate of m1 at https://"+m.Client+" expires in 5 hours", "Issue it again")
	if err := os.WriteFile(file, good, 0o600); err != nil {
		t.Fatal(err)
	}
	awaitDoctorOutput(t, args, "All is well")
}
