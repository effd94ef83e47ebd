#: background muster server
#: after muster server
eventually muster ctl endpoint health
#: background muster registrar run
#: retry +short api.service.consul
