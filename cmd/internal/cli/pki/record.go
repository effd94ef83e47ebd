package pki

import (
	"cmp"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"math/big"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/cmd/internal/support/terminal"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/identity/certclock"
)

// The states of a certificate.
const (
	stateValid   = "valid"
	stateExpired = "expired"
	stateRevoked = "revoked"
)

// An entry describes a certificate that one of the directory's CAs issued.
type entry struct {
	Serial  string    `json:"serial"` // hexadecimal
	Name    string    `json:"name"`
	Use     string    `json:"use"` // client, server or peer
	Issued  time.Time `json:"not_before"`
	Expires time.Time `json:"not_after"`
	State   string    `json:"state"`
	File    string    `json:"file,omitempty"` // empty if it was replaced or its file was deleted

	serial *big.Int
}

// An inventory lists the CAs and the issued certificates of a PKI directory.
type inventory struct {
	ca, peerCA *x509.Certificate // peerCA is nil if its file is missing
	revoked    map[string]bool   // by serial number
	entries    []entry           // sorted by name and age
}

// record copies a new certificate to the record. It does the same for the certificate in the file
// replaced, which an earlier release may have issued without a record.
func (o *options) record(i *pki.Issued, replaced string) error {
	c, err := i.Certificate()
	if err != nil {
		return err
	}
	certs := []*x509.Certificate{c}
	// A damaged file holds nothing to revoke, and issuing again is how it is repaired.
	if old, err := pki.ReadCertificate(replaced); err == nil {
		certs = append(certs, old)
	}
	err = vfs.EnsureDir(vfs.OS(), o.path(recordDir))
	for _, c := range certs {
		if err == nil {
			err = pki.WriteCertificate(o.path(recordDir, c.SerialNumber.Text(16)+".crt"), c.Raw)
		}
	}
	if err != nil {
		return fmt.Errorf("cannot record the certificate: %w", err)
	}
	return nil
}

// readInventory reads the record and the members' and clients' subdirectories. It warns of files
// that it cannot read, so that one damaged file does not prevent a revocation.
func (o *options) readInventory() (*inventory, error) {
	inv := &inventory{revoked: map[string]bool{}}
	var err error
	if inv.ca, err = pki.ReadCertificate(o.path(ca)); errors.Is(err, fs.ErrNotExist) {
		return nil, o.noCA()
	} else if err != nil {
		return nil, err
	}
	if inv.peerCA, err = pki.ReadCertificate(o.path(peerCA)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	revocations, err := pki.Revocations(o.path(revoked))
	if err != nil {
		return nil, err
	}
	for _, r := range revocations {
		inv.revoked[r.SerialNumber.Text(16)] = true
	}
	inUse, recorded, err := o.certificateFiles()
	if err != nil {
		return nil, err
	}
	seen := map[string]bool{}
	for i, file := range slices.Concat(inUse, recorded) {
		c, err := pki.ReadCertificate(file)
		if err != nil {
			fmt.Fprintf(o.notes, "Warning: skipped a certificate: %v\n", err)
			continue
		}
		if e, ours := inv.describe(c); ours && !seen[e.Serial] {
			if i < len(inUse) {
				e.File = file
			}
			seen[e.Serial], inv.entries = true, append(inv.entries, e)
		}
	}
	slices.SortFunc(inv.entries, func(a, b entry) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), a.Issued.Compare(b.Issued), cmp.Compare(a.File, b.File), cmp.Compare(a.Serial, b.Serial))
	})
	return inv, nil
}

// certificateFiles lists the certificates in the members' and clients' subdirectories, and those in
// the record.
func (o *options) certificateFiles() (inUse, recorded []string, err error) {
	dirs, err := os.ReadDir(o.dir)
	if err != nil {
		return nil, nil, err
	}
	for _, dir := range dirs {
		for _, name := range []string{"client.crt", "server.crt", "peer.crt"} {
			if _, err := os.Stat(o.path(dir.Name(), name)); err == nil {
				inUse = append(inUse, o.path(dir.Name(), name))
			}
		}
	}
	files, err := os.ReadDir(o.path(recordDir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, nil, err
	}
	for _, f := range files {
		if strings.HasSuffix(f.Name(), ".crt") {
			recorded = append(recorded, o.path(recordDir, f.Name()))
		}
	}
	return inUse, recorded, nil
}

// describe returns the entry for c, and reports whether one of the directory's CAs signed c.
func (inv *inventory) describe(c *x509.Certificate) (e entry, ours bool) {
	e = entry{Serial: c.SerialNumber.Text(16), Name: c.Subject.CommonName, Issued: c.NotBefore, Expires: c.NotAfter, State: stateValid, serial: c.SerialNumber}
	switch {
	case c.CheckSignatureFrom(inv.ca) == nil:
		e.Use = "client"
		if slices.Contains(c.ExtKeyUsage, x509.ExtKeyUsageServerAuth) {
			e.Use = "server"
		}
	case inv.peerCA != nil && c.CheckSignatureFrom(inv.peerCA) == nil:
		e.Use = "peer"
	default:
		return e, false
	}
	if inv.revoked[e.Serial] {
		e.State = stateRevoked
	} else if certclock.Now().After(c.NotAfter) {
		e.State = stateExpired
	}
	return e, true
}

// noteEarlier says how to revoke the replaced certificates of name that are still valid.
func (o *options) noteEarlier(name string) {
	inv, err := o.readInventory()
	if err != nil {
		fmt.Fprintf(o.notes, "Warning: cannot look for earlier certificates of %s: %v\n", name, err)
		return
	}
	var serials []string
	for _, e := range inv.entries {
		if e.Name == name && e.File == "" && e.State == stateValid {
			serials = append(serials, e.Serial)
		}
	}
	if len(serials) > 0 {
		fmt.Fprintf(o.notes, "Note: earlier certificates of %s remain valid. If they were lost, or once they are no longer in use, revoke them:\n  muster pki revoke%s %s\n",
			name, o.dirFlag(), strings.Join(serials, " "))
	}
}

// dirFlag returns the --dir flag for a suggested command, or "" if the default applies.
func (o *options) dirFlag() string {
	if o.dir == defaultDir {
		return ""
	}
	return " --dir " + terminal.Quote(o.dir)
}

func (o *options) noCA() error {
	return fmt.Errorf("no CA found in %s: run 'muster pki init' first, or specify the CA's directory with --dir", o.dir)
}
