package ctl

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/support/terminal"
	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/internal/files/agefile"
	"github.com/musterhq/muster/internal/files/textfile"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
)

const (
	exportFormat  = "muster-ca-export"
	exportVersion = 1
)

// A keyExport is the plaintext of the file that "pki export" writes.
type keyExport struct {
	Format  string `json:"format"`
	Version int    `json:"version"`
	enroll.Keyring
}

func pkiExportCommand(g *globals) *cobra.Command {
	var recipients []string
	var passphraseFile string
	cmd := &cobra.Command{
		Use:   "export FILE",
		Short: "Save the cluster's CA keys in an encrypted file",
		Long: `Save the cluster's CA keys in a new file, encrypted in the age format. Snapshots do not contain
these keys. If all members are lost, a snapshot and this file bring the cluster back without
changes to any agent or client; see 'pki import'. Export again after each rotation.

The file is encrypted for the --recipient keys, or else with a passphrase, which is prompted for
unless --passphrase-file is set. Anyone who can decrypt the file can impersonate the cluster.
With --recipient, the FILE - means standard output.`,
		Example: `  muster ctl pki export ca.age
  muster ctl pki export ca.age --recipient "$(age-keygen -y key.txt)"`,
		RunE: g.runPrinting(keyFileResult{}, func(ctx context.Context, v *invocation, args []string) error {
			switch {
			case len(args) != 1 || args[0] == "":
				return badArgs("pki export needs one argument, the name of a new file")
			case args[0] == "-" && len(recipients) == 0:
				return badArgs("pki export needs the name of a new file, or --recipient to write to standard output")
			case len(recipients) > 0 && passphraseFile != "":
				return badArgs("--recipient and --passphrase-file cannot be used together")
			}
			to, err := agefile.ParseRecipients(recipients)
			if err != nil {
				return badArgs("--recipient: %v", err)
			}
			if _, err := os.Lstat(args[0]); err == nil {
				return &failure{code: exitError, text: args[0] + " already exists", hint: "choose another name; keep an earlier export as long as the snapshots of its time"}
			}
			ring, err := callEnrollment(ctx, v, enrolladmin.TrustExport, enroll.Empty{})
			if err != nil {
				return err
			}
			if len(recipients) == 0 {
				if to, err = v.newPassphrase(passphraseFile); err != nil {
					return err
				}
			}
			return v.saveExport(ctx, args[0], to, ring)
		}),
	}
	cmd.Flags().StringArrayVar(&recipients, "recipient", nil, "age public key (age1…) that can decrypt the file; may be repeated")
	cmd.Flags().StringVar(&passphraseFile, "passphrase-file", "", "file whose first line is the passphrase")
	return cmd
}

// saveExport writes the file, and only then tells the cluster that its keys are safe.
func (v *invocation) saveExport(ctx context.Context, file string, to agefile.Recipients, ring enroll.Keyring) error {
	if err := keyring.Verify(ring); err != nil {
		return fmt.Errorf("the member sent unusable CA keys: %w", err)
	}
	write := func(w io.Writer) error {
		return json.NewEncoder(w).Encode(keyExport{exportFormat, exportVersion, ring})
	}
	var err error
	if file == "-" {
		err = agefile.Encrypt(v.out, to, write)
	} else {
		err = agefile.Create(file, to, write)
	}
	if err != nil {
		return fmt.Errorf("cannot write %s: %w", file, err)
	}
	pin := keyring.Pin(ring.Trust.Current.Client)
	if _, err := callEnrollment(ctx, v, enrolladmin.TrustExported, pin); err != nil {
		v.notef("Warning: the file is complete, but the cluster may not have recorded the export: %s\n", message(err))
	}
	if ring.Trust.Phase != enroll.Steady {
		v.notef("Warning: a rotation is in progress. Export again once it is complete.\n")
	}
	if file == "-" {
		return nil
	}
	return v.print(keyFileResult{File: file, Pin: pin, Generation: ring.Trust.Generation})
}

// newPassphrase reads the passphrase for a new file from a file, or else prompts for it twice.
func (v *invocation) newPassphrase(file string) (agefile.Recipients, error) {
	passphrase, err := v.passphrase(file, "Passphrase for the new file: ")
	if err == nil && file == "" {
		var again string
		if again, err = v.passphrase("", "Passphrase again: "); err == nil && again != passphrase {
			err = &failure{code: exitInput, text: "the passphrases differ, so no file was written"}
		}
	}
	if err != nil {
		return agefile.Recipients{}, err
	}
	return agefile.ForPassphrase(passphrase)
}

// passphrase returns the first line of file, or prompts on the terminal if file is "".
func (v *invocation) passphrase(file, prompt string) (passphrase string, err error) {
	switch {
	case file != "":
		passphrase, err = textfile.FirstLine(file)
	case terminal.Is(v.in):
		// The reader must not buffer the answer to the next prompt.
		passphrase, err = AskSecret(v.in, bufio.NewReader(oneByteReader{v.in}), v.err, prompt)
	default:
		return "", badArgs("there is no terminal to ask for the passphrase: specify --passphrase-file")
	}
	if err == nil && passphrase == "" {
		err = errors.New("the passphrase is empty")
	}
	return passphrase, wrapFailure(exitInput, "", err)
}

type oneByteReader struct{ io.Reader }

func (r oneByteReader) Read(b []byte) (int, error) { return r.Reader.Read(b[:min(len(b), 1)]) }
