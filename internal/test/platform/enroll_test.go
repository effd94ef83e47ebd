//go:build linux

package platform

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"filippo.io/age"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/identity/profile"
	"github.com/musterhq/muster/sdk"
)

const (
	defaultLifetime = 30 * 24 * time.Hour
	shortLifetime   = 10 * time.Second
	// agentRole lets enrolled agents read the keys that their templates use.
	agentRole     = "config"
	readerProfile = "profiles/reader"
)

func (c *cluster) adminProfile() string  { return c.w.path("profiles/" + c.name) }
func (c *cluster) linkTokenFile() string { return "tokens/link-" + c.name }
func (h *host) tokenFile() string        { return "tokens/" + h.name }
func (h *host) identityDir() string      { return h.name + "/data/identity" }

// found creates a managed cluster with --init and tokens. The members keep their arguments for all
// later starts, as they would in a unit file.
func (c *cluster) found() {
	w, first := c.w, c.members[0]
	first.args = append(first.args, "--name="+first.name, "--data-dir="+first.name, "--init="+first.address(), "--admin-profile="+c.adminProfile())
	first.start()
	if lifetime := w.plan[0].lifetime; lifetime != defaultLifetime {
		c.setLifetime(lifetime)
	}
	c.exportKeys()
	_, config := w.openProfile(c.adminProfile())
	c.connect(config)
	others := c.members[1:]
	if len(others) == 0 {
		return
	}
	c.createToken("tokens/"+c.name, "--for=member", "--uses="+strconv.Itoa(len(others)))
	for _, m := range others {
		m.args = append(m.args, "--name="+m.name, "--data-dir="+m.name, "--enroll-file=tokens/"+c.name)
		m.start()
	}
}

func (c *cluster) awaitVoters() {
	c.do("wait for all members to vote", func(ctx context.Context, _ *clientv3.Client) error {
		list, err := c.members[0].admin.MemberList(ctx)
		if err == nil && (len(list.Members) < len(c.members) || slices.ContainsFunc(list.Members, (*pb.Member).GetIsLearner)) {
			return fmt.Errorf("the members are %v", list.Members)
		}
		return err
	})
}

func (c *cluster) createToken(file string, args ...string) {
	c.w.write(file, c.ctl(append([]string{"token", "create"}, args...)...))
}

func (c *cluster) setLifetime(d time.Duration) {
	c.w.logf("certificates of %s last %v", c.name, d)
	c.ctl("pki", "lifetime", d.String())
}

// exportKeys saves the CA keys for later restores. It uses no passphrase, which is slow to hash.
func (c *cluster) exportKeys() {
	key, err := age.GenerateX25519Identity()
	c.w.must(err)
	c.export = fmt.Sprintf("%s-%d.age", c.name, time.Now().UnixNano())
	c.w.write(c.export+".key", key.String()+"\n")
	c.ctl("pki", "export", c.export, "--recipient="+key.Recipient().String())
}

// importKeys gives the latest export to a member that was restored from a snapshot.
func (c *cluster) importKeys(m *member) {
	_, err := c.w.command("pki", "import", c.export, "--identity="+c.export+".key", "--data-dir="+m.name)
	c.w.must(err)
}

func (w *world) openProfile(dir string) (*profile.Profile, *tls.Config) {
	p, err := profile.Open(dir)
	w.must(err)
	config, err := p.TLSConfig()
	w.must(err)
	return p, config
}

// enrollReader enrolls the readers as one client, and keeps its profile renewed as the SDK does.
func (w *world) enrollReader() {
	w.local.createToken("tokens/reader", "--for=client", "--name=reader", "--role=reader")
	_, err := w.command("ctl", "enroll", "--enroll-file=tokens/reader", "--profile="+w.path(readerProfile))
	w.must(err)
	p, config := w.openProfile(w.path(readerProfile))
	w.readerTLS = config
	client := w.openSDK(sdk.Config{Endpoints: p.Endpoints(), TLS: config})
	w.background.Go(func() { p.Keep(w.ctx, nil, profile.Poll(client.Conn())) })
}

// copyIdentity copies the files of an agent that may be renewing them.
func (w *world) copyIdentity(from, to *host) {
	for _, name := range []string{"profile.json", "client.key", "client.crt", "ca.crt"} {
		data, err := os.ReadFile(w.path(filepath.Join(from.identityDir(), name)))
		w.must(err)
		w.write(filepath.Join(to.identityDir(), name), string(data))
	}
}

// certificates returns the certificates of the members, the agents, the link and the readers,
// by file name.
func (w *world) certificates() map[string]*x509.Certificate {
	files := []string{"link/eu/local/client.crt", "link/eu/source/client.crt", readerProfile + "/client.crt"}
	for _, m := range slices.Concat(w.local.members, w.remote.members) {
		files = append(files, m.name+"/pki/server.crt", m.name+"/pki/peer.crt")
	}
	for _, h := range w.hosts {
		files = append(files, h.identityDir()+"/client.crt")
	}
	all := map[string]*x509.Certificate{}
	for _, file := range files {
		all[file] = w.readCertificates(file)[0]
	}
	return all
}

func (w *world) readCertificates(file string) (all []*x509.Certificate) {
	data, err := os.ReadFile(w.path(file))
	w.must(err)
	for block, rest := pem.Decode(data); block != nil; block, rest = pem.Decode(rest) {
		c, err := x509.ParseCertificate(block.Bytes)
		w.must(err)
		all = append(all, c)
	}
	if len(all) == 0 {
		w.violated("%s holds no certificate", file)
	}
	return all
}

// allCertificates returns a condition: that each of world.certificates has the given property.
func (w *world) allCertificates(property string, has func(file string, c *x509.Certificate) bool) func() error {
	return func() error {
		var errs []error
		for file, c := range w.certificates() {
			if !has(file, c) {
				errs = append(errs, fmt.Errorf("%s, which ends at %s, is not %s", file, c.NotAfter.Format(time.TimeOnly), property))
			}
		}
		return errors.Join(errs...)
	}
}
