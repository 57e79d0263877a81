"""Two applications with their own logins, which mount the page. `ada` is an operator, and `vic` a viewer."""

import os

import flask
import flask_login
from fastapi import FastAPI, Request
from flask_sqlalchemy import SQLAlchemy
from flask_wtf import CSRFProtect
from starlette.middleware.sessions import SessionMiddleware

from recovery import App
from recovery.http.dashboard import Dashboard

PREFIX = "/admin/jobs"


def dashboard(jobs, user_of):
    def only(name):
        return lambda request: name if user_of(request) == name else None

    return Dashboard(jobs, operator=only("ada"), viewer=only("vic"), login_url="/signin")


def fastapi_site(url=None):
    site = FastAPI()
    site.add_middleware(SessionMiddleware, secret_key="test")
    site.mount(PREFIX, dashboard(App(url=url), lambda request: request.session.get("name")))

    @site.get("/signin")
    def sign_in(request: Request, name: str = ""):
        request.session["name"] = name

    return site


class User(flask_login.UserMixin):
    def __init__(self, name):
        self.id = name


def flask_site(url=None):
    site = flask.Flask(__name__)
    site.secret_key = "test"
    url = url or os.environ["RECOVERY_URL"]
    site.config["SQLALCHEMY_DATABASE_URI"] = url.replace("postgresql:", "postgresql+psycopg:")
    jobs = App(session=SQLAlchemy(site).session)
    flask_login.LoginManager(site).user_loader(User)
    site.register_blueprint(dashboard(jobs, lambda _: flask_login.current_user.get_id()).blueprint(), url_prefix=PREFIX)
    CSRFProtect(site)

    @site.get("/signin")
    def sign_in():
        flask_login.login_user(User(flask.request.args.get("name", "")))
        return "Signed in."

    return site
