start_server
#: background muster agent
#: background muster registrar
#: retry cat backends.cfg
