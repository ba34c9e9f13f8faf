apiVersion: v2
name: loggos
description: A replicated log on Multi-Paxos and io_uring
version: 0.3.0
appVersion: 0.3.0
