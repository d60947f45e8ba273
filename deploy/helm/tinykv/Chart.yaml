apiVersion: v2
name: tinykv
description: A distributed key-value store that speaks the protocols of TiKV and Redis
type: application
version: 0.2.0
appVersion: 0.2.0
