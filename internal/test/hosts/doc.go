// Package hosts tests the Debian package on a booted host, with Debian's systemd, systemd-resolved,
// nginx and Docker. Run it with 'make host-test', as root.
//
// Each test boots a host with systemd-nspawn, on the private network of a production fixture, and
// follows the guides as printed. It then checks the outcome again after a reboot, and after a kill
// of all the host's processes. The host shares this machine's kernel, so a kill loses no written data.
package hosts
