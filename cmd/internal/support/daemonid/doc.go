// Package daemonid manages the enrolled identity of a long-running client of a cluster, such as an
// agent or one side of a link.
//
// [Load] reads the stored identity and the token without contacting the cluster, so that a daemon
// can validate its configuration first. [Stored.Open] enrolls if there is no identity yet, and
// otherwise needs no cluster. [Identity.Run] then renews the certificate and follows the cluster's
// members, and an agent's rights.
//
// A token beside an existing identity is tried once per start or reload, and has an effect only if
// the identity was revoked. An ephemeral host also uses it whenever it has lost its name.
//
// A token whose CA the identity does not know delays the start by a few seconds at most. It stops
// the daemon once the identity's cluster has confirmed that it does not know that CA either.
package daemonid
