# customer.py
from http.server import BaseHTTPRequestHandler, HTTPServer

import relay
from standardwebhooks import Webhook

from recovery.worker import EmbeddedWorker

relay.ALLOW_PRIVATE = True  # This customer is on your own machine.


class Receiver(BaseHTTPRequestHandler):
    def do_POST(self):
        event = Webhook(secret).verify(self.rfile.read(int(self.headers["Content-Length"])), self.headers)
        print("received", self.headers["webhook-id"], event["type"], flush=True)
        self.send_response_only(204)
        self.end_headers()


with HTTPServer(("127.0.0.1", 0), Receiver) as server, EmbeddedWorker(relay.app):
    with relay.Session.begin() as session:
        endpoint = relay.Endpoint(customer_id=server.server_port, url=f"http://127.0.0.1:{server.server_port}/")
        session.add(endpoint)
        relay.publish(session, endpoint.customer_id, "order.paid", {"order": 7})
        secret = endpoint.secret
    server.handle_request()
