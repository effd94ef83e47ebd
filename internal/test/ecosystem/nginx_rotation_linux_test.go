package ecosystem

import (
	"fmt"
	"os"
	"testing"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

const nginxTLSSetup = `mkdir /etc/nginx /var/lib/nginx
echo root:x:0:0::/:/bin/sh > /etc/passwd
echo root:x:0: > /etc/group
cat > /etc/nginx/nginx.conf <<'END'
user root;
pid /var/lib/nginx/pid;
error_log /var/lib/nginx/log;
events {}
http {
  access_log off;
  server { listen 443 ssl; ssl_certificate cert.pem; ssl_certificate_key key.pem; include site.conf; }
}
END
cat > /etc/nginx/reload <<'END'
nginx -e stderr -s reload 2>&1 | tee -a /var/lib/nginx/reloads
exit ${PIPESTATUS[0]}
END
cat >> /etc/muster/agent.yaml <<'END'
templates:
  - {contents: '{{key "nginx/site"}}', dest: /etc/nginx/site.conf, command: bash /etc/nginx/reload}
  - {contents: '{{key "nginx/cert" | base64Decode}}', dest: /etc/nginx/cert.pem, command: bash /etc/nginx/reload}
  - {contents: '{{key "nginx/key" | base64Decode}}', dest: /etc/nginx/key.pem, command: bash /etc/nginx/reload}
END`

// rotateCertificate stores a new certificate for the name %s and its key in one transaction.
const rotateCertificate = `openssl req -config /dev/null -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \
  -subj /CN=%s -keyout key -out cert
printf '\nput nginx/cert %%s\nput nginx/key %%s\n\n\n' $(base64 -w0 cert) $(base64 -w0 key) | muster ctl txn`

func TestNginxSurvivesABadValueARotationAndRestarts(t *testing.T) {
	if os.Geteuid() != 0 { // prereq.Root needs other users too, which the fixture lacks
		prereq.Missing(t, "only a file of root's may name commands", "run the tests as root")
	}
	prereq.Programs(t, "nginx", "openssl")
	slot.Parallel(t)
	cluster.WithProduction(t, func(p *cluster.Production) {
		laptop, h := p.Host("laptop"), p.Host("h1")
		rotate := func(name string) { laptop.Run(fmt.Sprintf(rotateCertificate, name)) }
		await := func(name, page string) {
			h.Await(fmt.Sprintf(
				"curl -fksv https://127.0.0.1 > page 2> trace && grep 'subject: CN *= *%s' trace && grep -x %s page",
				name, page,
			))
		}
		// Without the agent, nothing can repair the files that nginx starts with.
		reboot := func(nginx string) {
			h.Stop()
			h.Run(nginx)
			h.Start()
		}

		p.Ctl("role", "add", "nginx", "--for", "viewer", "--prefix", "nginx/")
		p.Ctl("host-group", "grant", "fleet", "--role", "nginx")
		p.Ctl("put", "nginx/site", "return 200 one;")
		rotate("first")
		reboot(nginxTLSSetup)
		h.Await("cd /etc/nginx && ls site.conf cert.pem key.pem")
		h.Run(startNginx)
		await("first", "one")
		h.Await("(muster agent status || true) | grep '3 of 3 files current'")

		p.Ctl("put", "nginx/site", "retrun 200 two;")
		t.Log(laptop.Await("(muster ctl doctor || true) | grep 'site.conf.*rejected'"))
		reboot(restartNginx)
		await("first", "one")

		rotate("second")
		await("second", "one")

		// While nginx is down and a value is rejected, a rotation waits, because it might depend on
		// that value. nginx must start, and then get the new certificate.
		h.Run("nginx -e stderr -s quit; while [ -e /var/lib/nginx/pid ]; do sleep 0.1; done")
		rotate("third")
		h.Await("(muster agent status || true) | grep 'cert.pem.*may depend on a rejected file'")
		reboot(startNginx)
		await("third", "one")

		p.Ctl("put", "nginx/site", "return 200 two;")
		await("third", "two")
		h.Run("if grep mismatch /var/lib/nginx/reloads /var/lib/nginx/log; then exit 1; fi")
	})
}
