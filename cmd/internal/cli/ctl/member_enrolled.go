package ctl

import (
	"fmt"

	"github.com/musterhq/muster/internal/base/termescape"
)

const adviceRemovedMember = `Warning: the machine of a removed member still has the CA keys, with which it can impersonate the cluster.
Unless its disk was destroyed, replace the CAs:
  muster ctl pki rotate
`

// noteMemberAdded says what to do after "member add". enrolled is set if the cluster issues its own
// certificates.
func (v *invocation) noteMemberAdded(added memberAdded, enrolled bool) {
	switch {
	case added.stopsWrites(): // only under the name etcdctl
		v.notef("Warning: writes have stopped, because the cluster now needs the vote of %s; "+
			"'muster ctl doctor' prints the remedy.\n", added.name)
	case enrolled:
		v.noteMemberEnrollment(added)
	}
	if !enrolled {
		fmt.Fprint(v.err, added.advice())
	}
}

// noteMemberEnrollment says how to start a member that was added to a cluster that issues its own
// certificates.
func (v *invocation) noteMemberEnrollment(added memberAdded) {
	v.notef(`Note: this cluster issues its own certificates, so the new member needs a token instead of the ETCD_ settings. Run
  muster ctl token create --for member --name %[1]s
Save the token as FILE on the new member's machine, and start the member with an empty data directory:
  muster server --enroll-file FILE --data-dir DIR --name %[1]s --initial-advertise-peer-urls %[2]s
`, termescape.ShellWord(added.name), termescape.ShellWord(added.peerURLs))
}
