package localnode

import "path/filepath"

const (
	// SystemDataDir is the data directory of the system's agent.
	SystemDataDir = "/var/lib/muster-agent"
	// SystemSocket is the socket of the system's agent. Its directory holds nothing else, so that
	// containers can mount it.
	SystemSocket = "/run/muster-agent/local/agent.sock"
)

// SocketOf returns the path of the socket on which an enrolled agent serves its host's programs,
// given its data directory.
func SocketOf(dataDir string) string {
	if filepath.Clean(dataDir) == SystemDataDir {
		return SystemSocket
	}
	return filepath.Join(dataDir, "local", "agent.sock")
}
