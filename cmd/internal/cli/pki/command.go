package pki

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/internal/base/saturate"
	"github.com/musterhq/muster/internal/files/atomicfile"
	"github.com/musterhq/muster/internal/files/vfs"
)

// Names of the files in the PKI directory.
const (
	ca, caKey         = "ca.crt", "ca.key"
	peerCA, peerCAKey = "peer-ca.crt", "peer-ca.key"
	revoked           = "revoked.crl"
	// recordDir holds a copy of every issued certificate. No member or client can have this name.
	recordDir = ".issued"
)

const defaultDir = "pki"

const year = 365 * 24 * time.Hour

// options holds the flags that the subcommands share.
type options struct {
	dir   string
	years int
	notes io.Writer // standard error
}

// Command returns the `muster pki` command.
func Command() *cobra.Command {
	o := &options{}
	cmd := &cobra.Command{
		Use:   "pki",
		Short: "Create certificates for a cluster, its members and its clients",
		Long: `Create certificates for a cluster, its members and its clients.

These commands manage certificates that you distribute yourself. For a cluster that issues its own
certificates, such as one that was started with 'muster server --init', see 'muster ctl pki'. The
commands listed there, such as import and rotate, also work here.`,
		Example: `  muster pki init
  muster pki issue member m1 10.0.0.1 m1.example.com
  muster pki issue client anne`,
	}
	cmd.PersistentFlags().StringVar(&o.dir, "dir", defaultDir, "directory for the CAs and the certificates that they issue")
	issue := &cobra.Command{Use: "issue", Short: "Issue a certificate; running members and agents reload renewed certificates automatically"}
	issue.AddCommand(
		o.command("member NAME HOST...", "Issue a member's certificates for the given host names and addresses", 1, cobra.MinimumNArgs(2), o.issueMember),
		o.command("client USER", "Issue a client certificate that authenticates as USER", 1, cobra.ExactArgs(1), o.issueClient),
	)
	cmd.AddCommand(o.command("init", "Create the client and peer certificate authorities", 10, cobra.NoArgs, o.init), issue,
		o.listCommand(), o.revokeCommand())
	return cmd
}

// command returns a subcommand. If years is positive, the subcommand gets a --years flag with that
// default.
func (o *options) command(use, short string, years int, args cobra.PositionalArgs, run func(io.Writer, []string) error) *cobra.Command {
	var given int
	cmd := &cobra.Command{Use: use, Short: short, Args: args, RunE: func(cmd *cobra.Command, args []string) error {
		o.years = given
		if years > 0 && given < 1 {
			return fmt.Errorf("invalid --years %d: must be at least 1", given)
		}
		o.notes = cmd.ErrOrStderr()
		return run(cmd.OutOrStdout(), args)
	}}
	if years > 0 {
		cmd.Flags().IntVar(&given, "years", years, "validity of the certificate in years")
	}
	return cmd
}

func (o *options) path(name ...string) string {
	return filepath.Join(append([]string{o.dir}, name...)...)
}

func (o *options) validity() time.Duration { return saturate.Mul(o.years, year) }

func (o *options) init(out io.Writer, _ []string) error {
	if err := vfs.EnsureDir(vfs.OS(), o.dir); err != nil {
		return err
	}
	for _, a := range []struct{ name, cert, key string }{{"muster", ca, caKey}, {"muster members", peerCA, peerCAKey}} {
		if _, err := os.Stat(o.path(a.key)); !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("CA key %s already exists, and replacing it would invalidate the certificates that it signed: choose another --dir", o.path(a.key))
		}
		authority, err := pki.NewAuthority(a.name, o.validity())
		if err == nil {
			err = authority.SaveNew(o.path(a.cert), o.path(a.key))
		}
		if err != nil {
			return err
		}
	}
	fmt.Fprintf(out, "Created two CAs in %s, one for clients and one for members. Keep the directory private: anyone with %s can access the cluster.\n"+
		"Next, run 'muster pki issue member NAME HOST...' for each member and 'muster pki issue client USER' for each client.\n", o.dir, caKey)
	return nil
}

// issue writes a new certificate and key to the subdirectory dir, together with the certificate of
// the signing CA. It first records the new certificate and the one that it replaces.
func (o *options) issue(authority, key, dir, file string, r pki.Request) error {
	a, err := pki.LoadAuthority(o.path(authority), o.path(key))
	if errors.Is(err, fs.ErrNotExist) {
		return o.noCA()
	}
	if err != nil {
		return err
	}
	i, err := a.Issue(r)
	if err != nil {
		return err
	}
	if err := o.record(i, o.path(dir, file+".crt")); err != nil {
		return err
	}
	if err := vfs.EnsureDir(vfs.OS(), o.path(dir)); err != nil {
		return err
	}
	trusted, err := os.ReadFile(o.path(authority))
	if err != nil {
		return err
	}
	// Do not rewrite the CA certificate if it is unchanged, so that the file keeps its owner and
	// mode.
	if old, err := os.ReadFile(o.path(dir, authority)); err != nil || !bytes.Equal(old, trusted) {
		temp := o.path(dir, ".new-"+rand.Text())
		if err := atomicfile.WriteFile(o.path(dir, authority), atomicfile.Options{Temp: temp}, trusted); err != nil {
			return err
		}
	}
	return i.Save(o.path(dir, file+".crt"), o.path(dir, file+".key"))
}

// checkDirName returns an error unless name is a single path element that does not begin with a
// dot.
func checkDirName(name string) error {
	if name == "" || strings.HasPrefix(name, ".") || strings.ContainsAny(name, `/\`) {
		return fmt.Errorf("the name %q cannot be used as a directory name: it must not be empty, begin with a dot or contain a slash", name)
	}
	return nil
}

// hostName matches the DNS names that a certificate may contain, including wildcards.
var hostName = lazyregexp.New(`^(\*\.)?[A-Za-z0-9_]([A-Za-z0-9_.-]*[A-Za-z0-9_.])?$`)

func (o *options) issueMember(out io.Writer, args []string) error {
	name, hosts := args[0], args[1:]
	if err := checkDirName(name); err != nil {
		return err
	}
	for _, h := range hosts {
		if net.ParseIP(h) == nil && !hostName.MatchString(h) {
			return fmt.Errorf("invalid host %q: specify only a host name or IP address, without https:// or a port", h)
		}
	}
	all := slices.Concat(hosts, []string{"localhost", "127.0.0.1", "::1"})
	if err := errors.Join(
		o.issue(ca, caKey, name, "server", pki.Request{CommonName: name, Hosts: all, Valid: o.validity()}),
		o.issue(peerCA, peerCAKey, name, "peer", pki.Request{CommonName: name, Hosts: all, Valid: o.validity()}),
	); err != nil {
		return err
	}
	fmt.Fprintf(out, `%[1]s contains the certificates of %[2]s. Copy this directory to the member's host, and run this command in its parent directory:
muster server --name %[2]s --data-dir %[2]s.muster \
  --listen-client-urls https://0.0.0.0:2379 --advertise-client-urls https://%[3]s:2379 \
  --listen-peer-urls https://0.0.0.0:2380 --initial-advertise-peer-urls https://%[3]s:2380 \
  --cert-file %[2]s/server.crt --key-file %[2]s/server.key --trusted-ca-file %[2]s/ca.crt --client-cert-auth \
  --peer-cert-file %[2]s/peer.crt --peer-key-file %[2]s/peer.key --peer-trusted-ca-file %[2]s/peer-ca.crt --peer-client-cert-auth
With several members, add --initial-cluster NAME=https://HOST:2380,... listing all of them, with the same value on each.
`, o.path(name), name, bracketed(hosts[0]))
	o.noteEarlier(name)
	return nil
}

// bracketed returns host in URL form, with brackets around an IPv6 address.
func bracketed(host string) string {
	if strings.Contains(host, ":") {
		return "[" + host + "]"
	}
	return host
}

func (o *options) issueClient(out io.Writer, args []string) error {
	name := args[0]
	if err := checkDirName(name); err != nil {
		return err
	}
	if err := o.issue(ca, caKey, name, "client", pki.Request{CommonName: name, Valid: o.validity()}); err != nil {
		return err
	}
	fmt.Fprintf(out, "muster ctl --endpoints https://HOST:2379 --cacert %[1]s/ca.crt --cert %[1]s/client.crt --key %[1]s/client.key\n", o.path(name))
	o.noteEarlier(name)
	return nil
}
