start_server
#: retry db.example.org A
#: retry api.corp.example SRV
