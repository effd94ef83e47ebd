package ctl

const adviceRemovedMember = `Warning: the machine of a removed member still has the CA keys, with which it can impersonate the cluster.
Unless its disk was destroyed, replace the CAs:
  muster ctl pki rotate
`

// noteMemberEnrollment says how to start a member that was added to a cluster that issues its own
// certificates.
func (v *invocation) noteMemberEnrollment(added memberAdded) {
	v.notef(`Note: this cluster issues its own certificates, so the new member needs a token instead of the ETCD_ settings. Run
  muster ctl token create --for member --name %[1]s
Save the token as FILE on the new member's machine, and start the member with an empty data directory:
  muster server --enroll-file FILE --name %[1]s --initial-advertise-peer-urls %[2]s
`, added.name, added.peerURLs)
}
