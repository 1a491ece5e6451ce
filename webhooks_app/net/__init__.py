"""Outgoing connections, with SSRF protection and limits on time and size.

Only this package opens connections to receivers and brokers. It has two HTTP transports, libcurl and
`requests`, and sockets for broker clients. What is sent over them belongs in `destinations`.
"""
