package ecosystem

import (
	"path/filepath"
	"testing"

	"github.com/musterhq/muster/internal/testutil/prereq"
)

// RabbitMQ boots unclustered and reports itself healthy if its peer discovery fails, so the
// scenario asks each node for the cluster's members.
func TestRabbitMQFormsAClusterThroughConsulsAPI(t *testing.T) {
	requireAll(t)
	server := prereq.Installed(t, "rabbitmq/bin/rabbitmq-server")
	inOpenAndSecureScripts(t, func(t *testing.T, env ...string) {
		runScenario(t, t.TempDir(), "rabbitmq.sh", append(env, "RABBIT="+filepath.Dir(server))...)
	})
}
