// Package settings keeps a cluster's roles, holders, host groups, services' policies, DNS records and
// quotas as a file describes them. It is an ordinary client, and has the caller's permissions.
//
// [Cluster.Print] writes such a file, and [Parse] reads one. [Cluster.Plan] compares it with the
// cluster, and [Cluster.Apply] makes the changes. The commands that set one object share the
// comparisons.
//
// A plan is not atomic, but planning and applying again is always safe. A holder gets all of its new rights
// before it loses any, so a right that it has in both versions is never missing, wherever a run stops.
//
// docs/operate/apply.md describes the file.
package settings
