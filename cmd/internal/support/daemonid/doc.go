// Package daemonid manages the enrolled identity of a long-running client of a cluster, such as an
// agent or one side of a link.
//
// [Load] reads the stored identity and the token without contacting the cluster, so that a daemon
// can validate its configuration first. [Stored.Open] enrolls if there is no identity yet, and
// otherwise returns at once. [Identity.Run] then renews the certificate and follows the cluster's
// members, and an agent's rights.
//
// A token beside an existing identity never delays or fails a start. It is tried once per start or
// reload, and has an effect only if the identity was revoked. An ephemeral host also uses it whenever
// it has lost its name.
package daemonid
