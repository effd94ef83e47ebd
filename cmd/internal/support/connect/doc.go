// Package connect converts a command's flags, environment variables and password files into the SDK
// configuration for a cluster.
//
// [Access] holds the settings, and [Access.Config] validates them and returns an sdk.Config.
// [SetFlags] applies the environment variables of `muster ctl`, and [Discover] finds members
// through SRV records.
//
// # Environment variables
//
// A flag overrides MUSTERCTL_NAME, which overrides ETCDCTL_NAME. The registrar and `muster ctl`
// also share MUSTER_ENDPOINTS, which ranks between MUSTERCTL_ENDPOINTS and ETCDCTL_ENDPOINTS. If
// MUSTER_ENDPOINTS and ETCDCTL_ENDPOINTS name different members, `muster ctl` fails rather than
// risk writing to the wrong cluster.
package connect
