package server

import (
	"fmt"
	"io"

	"github.com/musterhq/muster/cmd/internal/support/terminal"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/identity/profile"
)

// printNextSteps tells the operator what to do after --init has created a cluster.
func printNextSteps(w io.Writer, adminProfile, dataDir string) {
	ctl := "muster ctl"
	if terminal.Is(w) {
		ctl = terminal.Self() + " ctl"
	}
	if adminProfile == profile.SystemDir {
		ctl = "sudo " + ctl // the profile belongs to the service's user
	}
	if adminProfile != profile.Default {
		ctl += " --profile " + termescape.ShellWord(adminProfile)
	}
	// The member keeps running even if no one reads its output.
	_, _ = fmt.Fprintf(w, `
Created a secure cluster. On this machine, '%[1]s' acts as its administrator.

Add two members:
  %[1]s token create --for member --uses 2 > token
  muster server --enroll-file token --data-dir %[2]s    # on each of them
Add a host:
  %[1]s token create --for agent > token
  muster agent --enroll-file token     # on the host
Open the console:
  %[1]s console
Back up the CA keys, which snapshots do not contain:
  %[1]s pki export --help

`, ctl, termescape.ShellWord(dataDir))
}
