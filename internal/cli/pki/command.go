package pki

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/atomicfile"
	"github.com/musterhq/muster/internal/vfs"
)

// The files of a folder.
const (
	ca, caKey         = "ca.crt", "ca.key"
	peerCA, peerCAKey = "peer-ca.crt", "peer-ca.key"
	revoked           = "revoked.crl"
)

const year = 365 * 24 * time.Hour

// options are what the commands have in common.
type options struct {
	dir   string
	years int
}

// Command is "muster pki".
func Command() *cobra.Command {
	o := &options{}
	cmd := &cobra.Command{
		Use:   "pki",
		Short: "Make certificates for a cluster, its members and its clients",
		Example: `  muster pki init
  muster pki issue member m1 10.0.0.1 m1.example.com
  muster pki issue client anne`,
	}
	cmd.PersistentFlags().StringVar(&o.dir, "dir", "pki", "folder with the authorities and all that they signed")
	issue := &cobra.Command{Use: "issue", Short: "Sign a certificate; running members and agents take up a renewed one by themselves"}
	issue.AddCommand(
		o.command("member NAME HOST...", "For a member, and the names and addresses that it is reached at", 1, cobra.MinimumNArgs(2), o.member),
		o.command("client USER", "For a client, whose user the name is once users are on", 1, cobra.ExactArgs(1), o.client),
	)
	cmd.AddCommand(o.command("init", "Make the authorities", 10, cobra.NoArgs, o.init), issue,
		o.command("revoke CERTIFICATE...", "Add certificates to the list that --client-crl-file and --peer-crl-file take", 0, cobra.MinimumNArgs(1), o.revoke))
	return cmd
}

// command makes one whose certificates are valid for some years, if it makes any.
func (o *options) command(use, short string, years int, args cobra.PositionalArgs, run func(io.Writer, []string) error) *cobra.Command {
	cmd := &cobra.Command{Use: use, Short: short, Args: args, RunE: func(cmd *cobra.Command, args []string) error {
		if years > 0 && o.years < 1 {
			return fmt.Errorf("--years %d: give at least 1", o.years)
		}
		return run(cmd.OutOrStdout(), args)
	}}
	if years > 0 {
		cmd.Flags().IntVar(&o.years, "years", years, "how long it is valid")
		cmd.PreRun = func(cmd *cobra.Command, _ []string) {
			if !cmd.Flags().Changed("years") {
				o.years = years // the flag's variable is shared
			}
		}
	}
	return cmd
}

func (o *options) path(name ...string) string {
	return filepath.Join(append([]string{o.dir}, name...)...)
}

func (o *options) valid() time.Duration { return time.Duration(o.years) * year }

func (o *options) init(out io.Writer, _ []string) error {
	if err := vfs.EnsureDir(vfs.OS(), o.dir); err != nil {
		return err
	}
	for _, a := range []struct{ name, cert, key string }{{"muster", ca, caKey}, {"muster members", peerCA, peerCAKey}} {
		if _, err := os.Stat(o.path(a.key)); !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("%s exists: what it signed would be worth nothing: choose another --dir", o.path(a.key))
		}
		authority, err := pki.NewAuthority(a.name, o.valid())
		if err == nil {
			err = authority.SaveNew(o.path(a.cert), o.path(a.key))
		}
		if err != nil {
			return err
		}
	}
	fmt.Fprintf(out, "%s has two authorities, for clients and for members. Keep it to yourself: whoever has %s lets himself in.\n"+
		"Next: muster pki issue member NAME HOST... for each member, muster pki issue client USER for each client.\n", o.dir, caKey)
	return nil
}

// issue signs a certificate into the folder of whom it is for, and puts the authority beside it.
func (o *options) issue(authority, key, folder, file string, r pki.Request) error {
	a, err := pki.LoadAuthority(o.path(authority), o.path(key))
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%s has no authority: run 'muster pki init' first, or give --dir", o.dir)
	}
	if err != nil {
		return err
	}
	i, err := a.Issue(r)
	if err != nil {
		return err
	}
	if err := vfs.EnsureDir(vfs.OS(), o.path(folder)); err != nil {
		return err
	}
	trusted, err := os.ReadFile(o.path(authority))
	if err != nil {
		return err
	}
	temp := o.path(folder, ".new-"+rand.Text())
	if err := atomicfile.WriteFile(o.path(folder, authority), atomicfile.Options{Temp: temp}, trusted); err != nil {
		return err
	}
	return i.Save(o.path(folder, file+".crt"), o.path(folder, file+".key"))
}

// folder refuses names that would lead elsewhere.
func folder(name string) error {
	if name == "" || strings.HasPrefix(name, ".") || strings.ContainsAny(name, `/\`) {
		return fmt.Errorf("%q can't be the name of a folder: choose another one", name)
	}
	return nil
}

// hostName is what may stand in a certificate: names, also with a star in front.
var hostName = regexp.MustCompile(`^(\*\.)?[A-Za-z0-9_]([A-Za-z0-9_.-]*[A-Za-z0-9_.])?$`)

func (o *options) member(out io.Writer, args []string) error {
	name, hosts := args[0], args[1:]
	if err := folder(name); err != nil {
		return err
	}
	for _, h := range hosts {
		if net.ParseIP(h) == nil && !hostName.MatchString(h) {
			return fmt.Errorf("%q is no host: write its name or address alone, without https:// and port", h)
		}
	}
	all := slices.Concat(hosts, []string{"localhost", "127.0.0.1", "::1"})
	if err := errors.Join(
		o.issue(ca, caKey, name, "server", pki.Request{CommonName: name, Hosts: all, Valid: o.valid()}),
		o.issue(peerCA, peerCAKey, name, "peer", pki.Request{CommonName: name, Hosts: all, Valid: o.valid()}),
	); err != nil {
		return err
	}
	fmt.Fprintf(out, `%[1]s has what %[2]s needs. Copy it to its host and start the member beside it:
muster server --name %[2]s \
  --listen-client-urls https://0.0.0.0:2379 --advertise-client-urls https://%[3]s:2379 \
  --listen-peer-urls https://0.0.0.0:2380 --initial-advertise-peer-urls https://%[3]s:2380 \
  --cert-file %[2]s/server.crt --key-file %[2]s/server.key --trusted-ca-file %[2]s/ca.crt --client-cert-auth \
  --peer-cert-file %[2]s/peer.crt --peer-key-file %[2]s/peer.key --peer-trusted-ca-file %[2]s/peer-ca.crt --peer-client-cert-auth
With several members, add --initial-cluster NAME=https://HOST:2380,... with all of them, the same everywhere.
`, o.path(name), name, bracketed(hosts[0]))
	return nil
}

// bracketed is a host as it stands in a URL.
func bracketed(host string) string {
	if strings.Contains(host, ":") {
		return "[" + host + "]"
	}
	return host
}

func (o *options) client(out io.Writer, args []string) error {
	name := args[0]
	if err := folder(name); err != nil {
		return err
	}
	if err := o.issue(ca, caKey, name, "client", pki.Request{CommonName: name, Valid: o.valid()}); err != nil {
		return err
	}
	fmt.Fprintf(out, "muster ctl --endpoints https://HOST:2379 --cacert %[1]s/ca.crt --cert %[1]s/client.crt --key %[1]s/client.key\n", o.path(name))
	return nil
}

func (o *options) revoke(out io.Writer, args []string) error {
	a, err := pki.LoadAuthority(o.path(ca), o.path(caKey))
	if err != nil {
		return err
	}
	if err := a.Revoke(o.path(revoked), args...); err != nil {
		return err
	}
	fmt.Fprintf(out, "%s lists them: copy it to the members that have it as --client-crl-file or --peer-crl-file; they read it at the next connection.\n", o.path(revoked))
	return nil
}
