"""The gateway at the domain, with slow clients and with a browser."""
