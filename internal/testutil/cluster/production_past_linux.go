package cluster

import "fmt"

// use sets up the cluster on empty hosts, gives it a past, and stops it. Its commands must also
// work with the previous release, which the upgrade tests start from.
func (p *Production) use() {
	m1, m3, laptop := p.Host("m1"), p.Host("m3"), p.Host("laptop")
	// Each change of the members would otherwise wait five seconds. Copies use the default.
	const noWait = "MUSTER_STRICT_RECONFIG_CHECK=false"

	m1.Configure("MUSTER_INIT="+m1.Addr, noWait)
	m1.Start()
	token := m1.Await("muster ctl token create --for member --uses 2")
	for _, m := range p.Members()[1:] {
		m.Configure("MUSTER_ENROLL_TOKEN="+token, noWait)
		m.Start()
	}
	laptop.Run("muster ctl enroll --enroll-file - <<< " + quote(m1.Run("muster ctl token create --for client --name anne --role root")))
	p.enrollAgents()
	p.startBackup()
	p.Ctl("user", "add", "bob:secret")
	p.Ctl("user", "grant-role", "bob", "root")
	p.logIn()

	p.Ctl("put", "greeting", "hi")
	p.Ctl("put", "greeting", "hello")
	p.Ctl("quota", "set", "/shop/", "--bytes", "1MiB", "--keys", "100")
	p.Ctl("put", "/shop/apple", "red")
	// The queue is left with a delayed item and 16 ready ones, of which one has failed once.
	laptop.Run(`muster ctl queue put mail letter-{1..20}
		muster ctl queue put mail reminder --delay 24h
		for _ in 1 2 3 4; do muster ctl queue take mail; done
		muster ctl queue take mail -- false || true
		muster ctl topic publish news first second`)
	// The runner reads the log, so it keeps the revisions that this discards.
	laptop.Run(`muster ctl compaction "$(muster ctl get greeting -w json | jq .header.revision)"`)

	m3.Wipe()
	m3.Configure("MUSTER_ENROLL_TOKEN="+laptop.Await("muster ctl token create --for member --name m3"), noWait)
	m3.Start()

	laptop.Run("muster ctl pki rotate --skip-lagging --grace 1s")
	for _, h := range []*Host{m1, laptop} {
		h.Await("muster ctl profile renew")
	}
	laptop.Run(fmt.Sprintf("cd %s; echo 'open sesame' > passphrase; muster ctl pki export ca.age --passphrase-file passphrase", SafeDir))

	p.logIn()
	p.AwaitService()
	p.AwaitBackup()
	for _, name := range []string{"b1", "h2", "h1", "m3", "m2", "m1"} {
		p.Host(name).Stop()
	}
	for _, m := range p.Members() {
		m.Run("sed -i '/^" + noWait + "$/d; /^$/d' /etc/muster/server.env")
	}
}

func (p *Production) enrollAgents() {
	token := p.Ctl("token", "create", "--for", "agent", "--services", "web", "--uses", "2")
	web := fmt.Sprintf("{name: web, ports: {http: 8080}, checks: [{http: 'http://%s:8080/health'}]}", testAddr)
	for name, services := range map[string]string{"h1": web, "h2": ""} {
		config := fmt.Sprintf("enroll-file: /etc/muster/agent.token\nservices: [%s]", services)
		p.Host(name).Run(fmt.Sprintf("cd /etc/muster; echo %s > agent.token; echo %s > agent.yaml", token, quote(config)))
		p.Host(name).Start()
	}
	p.Ctl("host-group", "add", "fleet", "--services", "web")
	p.Ctl("host-group", "join", "fleet", "--token", token)
}

func (p *Production) startBackup() {
	b1 := p.Host("b1")
	recipient := b1.Run(fmt.Sprintf("mkdir %[1]s; cd %[1]s; age-keygen -o backup.key; age-keygen -y backup.key", SafeDir))
	b1.Configure("MUSTER_ENROLL_TOKEN="+p.Ctl("token", "create", "--for", "backup"), "MUSTER_BACKUP_TO="+ArchiveDir,
		"MUSTER_BACKUP_INTERVAL=200ms", "MUSTER_BACKUP_IDENTITY="+SafeDir+"/backup.key", "MUSTER_BACKUP_RECIPIENT="+recipient)
	b1.Start()
}

// logIn logs in at each member, with a password and as a browser does at the console.
func (p *Production) logIn() {
	for _, m := range p.Members() {
		p.Host("laptop").Await(fmt.Sprintf(`muster ctl --endpoints %[1]s --user bob:secret get greeting
			url=$(muster ctl --endpoints %[1]s console | grep ^https:)
			curl -fsS --cacert .config/muster/profiles/default/ca.crt %[1]s/v1/console/login -d "{\"code\": \"${url##*=}\"}"`, m.URL()))
	}
}
