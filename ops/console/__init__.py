"""The web console, a separate process that calls the store like any other client.

It signs every request with the signed-in user's credentials. It keeps no state: each session is
encrypted into a cookie.
"""
