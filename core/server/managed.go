package server

import (
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/core/issuer"
	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/enroll/exchange"
)

// A managed member issues its own certificates from the keyring in its data directory. It gets the
// keyring from --init, from an enrollment token, or from "muster pki adopt" or "muster pki import".

// managedState is what Config.Prepare derives from the data directory and the flags.
type managedState struct {
	prepared     bool
	client, peer bool // this side uses the keyring's files

	founding bool          // --init has not finished yet
	token    *enroll.Token // set if the member must enroll
	stale    bool          // the token takes the place of a keyring that does not know its CA
	// saved holds the settings to keep for later starts. It is nil if all settings come from the
	// flags; see Config.flagsSuffice.
	saved    *savedSettings
	given    memberURLs // the URLs that were set explicitly
	warnings []string

	inheritedCertAuth bool // see savedSettings.InheritedCertAuth
	certAuthGiven     bool // a flag decides whether clients need a certificate
}

func (c *Config) addManagedFlags(fs *pflag.FlagSet) {
	fs.StringVar(&c.Init, "init", c.Init, "create a secure cluster on this host's `address[:port]`, "+
		"with CAs, TLS, authentication, automatic compaction and an admin profile; "+
		"peers use the next port; safe to repeat")
	fs.Var(List(&c.ClusterAddresses, "addresses"), "cluster-address", "with --init: DNS name or load balancer, as host[:port], that leads to the members; "+
		"it goes into certificates, tokens and profiles; 'muster ctl pki address' changes it later")
	fs.StringVar(&c.EnrollFile, "enroll-file", c.EnrollFile, "join a cluster with the token in this `file` (-: standard input; default: $"+exchange.TokenVariable+"), "+
		"from 'muster ctl token create --for member'; safe to repeat")
	fs.StringVar(&c.EnrollToken, enrollTokenFlag, c.EnrollToken, "the enrollment token; accepted only from the environment or the configuration file")
	fs.Lookup(enrollTokenFlag).Hidden = true
	fs.StringVar(&c.AdminProfile, "admin-profile", c.AdminProfile, "`name` or directory of the profile that --init and --new-admin-profile write (default: the user's default profile)")
	fs.BoolVar(&c.NewAdminProfile, "new-admin-profile", c.NewAdminProfile,
		"write a new admin profile unless the existing one has root access; the previous admin profile stops working")
}

const enrollTokenFlag = "enroll-token"

var errTokenAsFlag = errors.New("--" + enrollTokenFlag + ": other users can read a command line: use --enroll-file or " + exchange.TokenVariable)

// savedFlags lists the flags that override a saved setting even if they are set to their default.
var savedFlags = []string{"name", "listen-client-urls", "listen-client-http-urls", "listen-peer-urls", "client-cert-auth", "client-cert-optional"}

// isSet reports whether the command line, the environment or the file set one of savedFlags.
func (c *Config) isSet(flag string) bool { return slices.Contains(c.setFlags, flag) }

// dataDir returns the data directory, which may be the default.
func (c *Config) dataDir() string { return filepath.Clean(cmp.Or(c.DataDir, c.Name+".muster")) }

// keyringDir returns the directory of the member's keyring.
func (c *Config) keyringDir() string { return keyring.Dir(c.dataDir()) }

// Prepare fills in the settings that follow from Init, from an enrollment token, and from the
// keyring and the saved settings in the data directory. It writes nothing. [Open] calls it, but a
// program that calls Validate must call Prepare first. Further calls have no effect.
func (c *Config) Prepare() error {
	if c.managed.prepared {
		return nil
	}
	c.managed.prepared = true
	c.dataDirImplied = c.DataDir == "" || c.dataDirImplied && c.DataDir == c.Name+".etcd"
	hasKeyring, hasData := keyring.Exists(c.keyringDir()), c.hasData()
	hasToken := c.EnrollFile != "" || c.EnrollToken != ""
	saved, err := loadSettings(c.keyringDir())
	if !hasKeyring && !hasData {
		saved, err = nil, nil // the first start was interrupted before it took effect
	}
	c.managed.certAuthGiven = c.isSet("client-cert-auth") || c.isSet("client-cert-optional") || c.TLS.ClientOptional
	if saved != nil && saved.InheritedCertAuth {
		c.inheritClientCertAuth()
	}
	byFlags := c.flagsSuffice(saved, hasKeyring)
	if saved != nil && saved.Provisional && (byFlags || !hasData) {
		saved = nil
	}
	switch {
	case errors.Is(err, errDamagedSettings):
		return fmt.Errorf("%w: delete it, and %s", err, c.describeAgain())
	case err != nil:
		return err
	case len(c.ClusterAddresses) > 0 && c.Init == "" && !hasKeyring && !hasToken:
		return errors.New("--cluster-address needs --init: for an existing cluster, run 'muster ctl pki address'")
	case c.Init != "" && hasToken:
		return errors.New("--init creates a cluster, and an enrollment token joins one: remove --init, or remove --enroll-file and " + exchange.TokenVariable)
	case !hasKeyring && hasData && (c.Init != "" || hasToken || saved != nil):
		return c.errNoKeyring(saved != nil)
	case !hasKeyring && c.Init == "" && !hasToken:
		if c.NewAdminProfile {
			return fmt.Errorf("--new-admin-profile: %s holds no CA keys: set --data-dir to the directory of a member that was started with --init or a token", c.dataDir())
		}
		return nil
	}
	c.DataDir = c.dataDir() // before the name changes, so that every start finds the same directory

	first := saved == nil && !hasData
	c.managed.founding = first && c.Init != "" || saved != nil && saved.Founding
	if hasToken {
		if err := c.readToken(first); err != nil {
			return err
		}
	}
	if c.managed.stale {
		first, c.managed.founding = true, false
		if saved != nil {
			saved.Peers = nil
		}
	}
	if first && (c.Init != "" || hasToken) {
		if err := c.checkFirstStart(); err != nil {
			return err
		}
	}
	if !byFlags && hasData && (saved == nil || saved.Provisional) {
		if saved, err = c.completeSettings(saved); err != nil {
			return err
		}
	}
	if saved != nil || !byFlags {
		if err := c.applySettings(cmp.Or(saved, &savedSettings{})); err != nil {
			return err
		}
	}
	if err := c.checkClusterAddresses(); err != nil {
		return err
	}
	if c.managed.founding && c.InitialAutoCompactionRetention == "" {
		c.InitialAutoCompactionRetention = retentionAuto
	}
	if c.managed.founding || c.NewAdminProfile {
		if _, err := c.adminProfileDir(); err != nil {
			return err
		}
	}
	return c.useManagedFiles()
}

// checkClusterAddresses validates --cluster-address, and warns if it no longer has an effect.
func (c *Config) checkClusterAddresses() error {
	addresses, err := issuer.ParseAddresses(c.ClusterAddresses, cmp.Or(portOf(c.AdvertiseClientURLs), portOf(c.ListenClientURLs), defaultClientPort))
	switch {
	case len(c.ClusterAddresses) == 0:
	case err != nil:
		return fmt.Errorf("--cluster-address: %w", err)
	case !c.managed.founding:
		k, err := keyring.Open(c.keyringDir())
		// The cluster may have more addresses, such as a load balancer's, which the advice would remove.
		isMissing := func(address string) bool { return !slices.Contains(k.Trust().Addresses, address) }
		if err == nil && slices.ContainsFunc(addresses, isMissing) {
			c.managed.warnings = append(c.managed.warnings, "ignoring --cluster-address, which applies only to a new cluster: run 'muster ctl pki address "+strings.Join(addresses, " ")+"'")
		}
	}
	return nil
}

// readToken reads the enrollment token. Only the first start needs one, and a member without data
// whose keyring is outdated.
func (c *Config) readToken(first bool) error {
	t, found, err := exchange.ReadToken(c.EnrollFile, func(string) string { return c.EnrollToken })
	k, openErr := keyring.Open(c.keyringDir())
	unknown := found && openErr == nil && !hasPin(k.Trust(), t.Pin)
	switch {
	case unknown && c.hasData():
		c.managed.warnings = append(c.managed.warnings, fmt.Sprintf("ignoring the enrollment token, because the member in %s does not know its CA: "+
			"if this member was removed or has missed a rotation, stop it, move that directory aside, and start it again with the token; "+
			"to join a different cluster, use another --data-dir", c.DataDir))
		return nil
	case !first && !unknown:
		return nil
	case err != nil:
		return err
	case !found:
		return fmt.Errorf("%s holds no enrollment token: create one with 'muster ctl token create --for member'", cmp.Or(c.EnrollFile, exchange.TokenVariable))
	case t.Kind != enroll.Member:
		return fmt.Errorf("the enrollment token is for the kind %q, not for a member: create one with 'muster ctl token create --for member'", t.Kind)
	}
	c.managed.token, c.managed.stale = &t, unknown
	return nil
}

// hasPin reports whether pin belongs to a present or former client CA of the cluster.
func hasPin(trust enroll.Trust, pin enroll.Digest) bool {
	cas := slices.Clone(trust.Lineage)
	for _, a := range trust.Trusted() {
		cas = append(cas, a.Client)
	}
	return slices.ContainsFunc(cas, func(der []byte) bool {
		ca, err := x509.ParseCertificate(der)
		return err == nil && enroll.KeyOf(ca) == pin
	})
}

// checkFirstStart rejects the flags that contradict --init or a token.
func (c *Config) checkFirstStart() error {
	var conflicts []string
	for flag, set := range map[string]bool{
		"--cert-file": c.TLS.Cert != "" || c.TLS.Key != "", "--trusted-ca-file": c.TLS.CA != "", "--auto-tls": c.TLS.Auto,
		"--peer-cert-file": c.PeerTLS.Cert != "" || c.PeerTLS.Key != "", "--peer-trusted-ca-file": c.PeerTLS.CA != "", "--peer-auto-tls": c.PeerTLS.Auto,
		"--initial-cluster": c.InitialCluster != "", "--discovery-srv": c.Founders.SRV != "", "--discovery-token": c.Founders.Token != "",
		"--join": c.Init != "" && len(c.Join) > 0, "--initial-cluster-state": c.Init != "" && c.InitialClusterState == "existing",
	} {
		if set {
			conflicts = append(conflicts, flag)
		}
	}
	if len(conflicts) == 0 {
		return nil
	}
	slices.Sort(conflicts)
	what := "an enrollment token"
	if c.Init != "" {
		what = "--init"
	}
	return fmt.Errorf("%s: cannot be combined with %s, which sets up the certificates and the membership: remove one or the other", strings.Join(conflicts, ", "), what)
}

// applySettings fills in the name, the URLs and the peers, unless they were set explicitly.
func (c *Config) applySettings(saved *savedSettings) error {
	c.managed.saved = saved
	if !c.isSet("name") && c.Name == Default().Name {
		c.Name = saved.Name
		if t := c.managed.token; t != nil {
			c.Name = cmp.Or(t.Name, c.Name)
		}
		if c.Name == "" {
			c.Name, _ = os.Hostname() // an empty name is rejected below
		}
	}
	if err := enroll.CheckName(enroll.Member, c.Name); err != nil {
		return fmt.Errorf("--name: %w", err)
	}
	if saved.ClientCertAuth {
		c.keepClientCertAuth()
	}
	if err := c.chooseURLs(saved); err != nil {
		return err
	}
	if c.managed.founding {
		return nil
	}
	// Only --init may create a cluster. A member that has lost its data must find the others.
	c.InitialClusterState = "existing"
	if len(c.Join) > 0 || c.InitialCluster != "" {
		return nil
	}
	if c.Join = saved.Peers; len(c.Join) == 0 && c.managed.token == nil && !c.hasData() {
		return fmt.Errorf("%s holds CA keys but no data, and no other member is known: set --join, or restore a snapshot into a new directory and move the folder pki there; "+
			"to create a new cluster, use another --data-dir", c.DataDir)
	}
	return nil
}

// useManagedFiles selects the keyring's files for each side that uses TLS and has no certificate.
func (c *Config) useManagedFiles() error {
	client, peer := keyring.MemberFiles(c.keyringDir())
	sides := c.tlsSides()
	for _, s := range []struct {
		tlsSide
		files pki.Config
		used  *bool
	}{{sides[0], client, &c.managed.client}, {sides[1], peer, &c.managed.peer}} {
		if s.cfg.Used() || len(s.secure) == 0 {
			continue
		}
		// A rotation could not update these files.
		if s.cfg.CA != "" || s.cfg.ClientCert != "" && s.prefix != "" {
			return fmt.Errorf("without --%scert-file, this member uses the certificates and CAs in %s: remove --%[1]strusted-ca-file and --%[1]sclient-cert-file too "+
				"(--%[1]sclient-cert-auth may stay)", s.prefix, c.keyringDir())
		}
		s.cfg.Cert, s.cfg.Key, s.cfg.CA, *s.used = s.files.Cert, s.files.Key, s.files.CA, true
	}
	if c.managed.client {
		c.TLS.ClientOptional = c.TLS.ClientOptional || !c.isSet("client-cert-optional") && len(c.TLS.AllowedHosts) == 0
		c.TLS.ClientAuth = c.TLS.ClientAuth || !c.TLS.ClientOptional
	}
	c.PeerTLS.ClientAuth = c.PeerTLS.ClientAuth || c.managed.peer
	return nil
}

// certificateHosts returns the names and addresses for the member's managed certificates.
func (c *Config) certificateHosts() []string {
	hosts := hostsOf(slices.Concat(c.AdvertiseClientURLs, c.InitialAdvertisePeerURLs, c.ListenClientURLs, c.ListenClientHTTPURLs, c.ListenPeerURLs, c.ListenMetricsURLs))
	if saved := c.managed.saved; saved != nil {
		hosts = append(hosts, saved.Host)
	}
	own, _ := os.Hostname()
	hosts = append(hosts, own, "localhost", "127.0.0.1")
	for i, host := range hosts {
		hosts[i], _, _ = strings.Cut(host, "%") // a certificate cannot hold an IPv6 zone
	}
	return slices.DeleteFunc(hosts, func(host string) bool {
		if ip := net.ParseIP(host); ip != nil {
			return ip.IsUnspecified()
		}
		return enroll.CheckName(enroll.Member, host) != nil
	})
}
