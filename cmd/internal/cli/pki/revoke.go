package pki

import (
	"fmt"
	"io"
	"math/big"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/identity/enroll"
)

func (o *options) revokeCommand() *cobra.Command {
	var unrecorded bool
	cmd := o.command("revoke NAME|SERIAL|FILE...", "Add certificates to the revocation list for --client-crl-file and --peer-crl-file", 0, cobra.MinimumNArgs(1),
		func(out io.Writer, args []string) error { return o.revoke(out, args, unrecorded) })
	cmd.Long = `Add certificates to the revocation list for --client-crl-file and --peer-crl-file.

The name of a member or client selects all of its certificates, including the newest. A serial
number or a certificate file selects one. 'muster pki list' shows the names and serial numbers.`
	cmd.Example = `  muster pki revoke anne
  muster pki revoke 5c0f3b1e7a9d4c26b8e1f0a37d6c9e42
  muster pki revoke pki/anne/client.crt`
	cmd.Flags().BoolVar(&unrecorded, "unrecorded", false, "accept a serial number that 'muster pki list' does not show")
	return cmd
}

// revoke changes nothing unless all arguments are valid.
func (o *options) revoke(out io.Writer, args []string, unrecorded bool) error {
	inv, err := o.readInventory()
	if err != nil {
		return err
	}
	a, err := pki.LoadAuthority(o.path(ca), o.path(caKey))
	if err != nil {
		return err
	}
	var report strings.Builder
	var serials []*big.Int
	for _, arg := range args {
		entries, err := o.find(inv, arg, unrecorded)
		if err != nil {
			return err
		}
		for _, e := range entries {
			verb := "Already revoked"
			if !inv.revoked[e.Serial] {
				verb, inv.revoked[e.Serial], serials = "Revoked", true, append(serials, e.serial)
			}
			if e.Use == "" {
				termescape.Fprintf(&report, "%s: serial number %s\n", verb, e.Serial)
			} else {
				termescape.Fprintf(&report, "%s: %s certificate of %s, serial number %s\n", verb, e.Use, e.Name, e.Serial)
			}
		}
	}
	if len(serials) == 0 {
		fmt.Fprintf(out, "%s%s is unchanged.\n", &report, o.path(revoked))
		return nil
	}
	if err := a.RevokeSerials(o.path(revoked), serials...); err != nil {
		return err
	}
	fmt.Fprintf(out, "%sUpdated %s. Copy it to the members that use it as --client-crl-file or --peer-crl-file; "+
		"they then close the revoked certificates' connections.\n", &report, o.path(revoked))
	return nil
}

// find returns the certificates that arg selects. It tries arg as a file, a name and a serial
// number, in that order.
func (o *options) find(inv *inventory, arg string, unrecorded bool) ([]entry, error) {
	if info, err := os.Stat(arg); err == nil && !info.IsDir() || strings.ContainsAny(arg, `/\`) {
		e, err := o.describeFile(inv, arg)
		return []entry{e}, err
	}
	if named := slices.DeleteFunc(slices.Clone(inv.entries), func(e entry) bool { return e.Name != arg }); len(named) > 0 {
		return named, nil
	}
	// OpenSSL prints serial numbers in upper case, with leading zeros and sometimes with colons.
	serial, ok := new(big.Int).SetString(strings.ReplaceAll(arg, ":", ""), 16)
	hint := ""
	if ok && serial.Sign() > 0 {
		if i := slices.IndexFunc(inv.entries, func(e entry) bool { return e.serial.Cmp(serial) == 0 }); i >= 0 {
			return inv.entries[i : i+1], nil
		}
		if unrecorded {
			return []entry{{Serial: serial.Text(16), serial: serial}}, nil
		}
		hint = "; for the serial number of a certificate that an earlier release replaced, add --unrecorded"
	}
	return nil, fmt.Errorf("%q is not a file, nor the name or serial number of a certificate: see %s%s",
		arg, termescape.Command("muster pki list%s", o.dirFlag()), hint)
}

func (o *options) describeFile(inv *inventory, file string) (entry, error) {
	c, err := pki.ReadCertificate(file)
	if err != nil {
		return entry{}, err
	}
	e, ours := inv.describe(c)
	switch {
	case enroll.IsEnrolled(c):
		return e, fmt.Errorf("%s belongs to an enrolled identity, which would renew it: run 'muster ctl identity revoke %s'", file, e.Name)
	case !ours:
		return e, fmt.Errorf("%s was issued by another CA than those in %s: specify that CA's directory with --dir", file, o.dir)
	}
	return e, nil
}
